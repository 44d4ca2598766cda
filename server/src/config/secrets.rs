//! Arguments and variables as the log may have them: without passwords.

const HIDDEN: &str = "(hidden)";

fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.contains("password") || name.contains("secret")
}

/// The value of a flag or variable.
pub(super) fn shown(name: &str, value: &str) -> String {
    match value.split_once(':') {
        _ if is_secret(name) => HIDDEN.to_owned(),
        Some((user, _)) if name.to_ascii_lowercase().ends_with("user") => format!("{user}:{HIDDEN}"),
        _ => value.to_owned(),
    }
}

/// A command line.
pub fn shown_arguments(arguments: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut flag = String::new();
    let show = |argument: String| {
        let as_value = shown(&std::mem::take(&mut flag), &argument);
        if as_value != argument || !argument.starts_with('-') {
            return as_value;
        }
        match argument.split_once('=') {
            Some((name, value)) => format!("{name}={}", shown(name, value)),
            None => {
                flag = argument;
                as_value
            }
        }
    };
    arguments.into_iter().map(show).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_way_of_giving_a_password_shows_it() {
        let line = "coffer --discovery-password=P -discovery-password P --discovery-user a:P --name password --data-dir=a:b";
        let shown = shown_arguments(line.split(' ').map(|word| word.replace('P', "-x=y")));
        assert_eq!(shown.join(" "), line.replace('P', HIDDEN));
    }
}
