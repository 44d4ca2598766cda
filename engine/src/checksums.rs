//! Whether wrong checksums pass. They do under `cfg(fuzzing)`, so that a fuzzer gets to the code behind; else never.

#[cfg(all(fuzzing, feature = "sim"))]
static ARE_ON: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);

/// Whether wrong ones pass.
#[inline]
pub(crate) fn are_off() -> bool {
    #[cfg(all(fuzzing, feature = "sim"))]
    return !ARE_ON.load(std::sync::atomic::Ordering::Relaxed);
    #[cfg(not(all(fuzzing, feature = "sim")))]
    cfg!(fuzzing)
}

/// From now on they are heeded under a fuzzer, too: one that feeds no files, but crashes members whose logs are torn.
#[cfg(feature = "sim")]
pub fn heed() {
    #[cfg(fuzzing)]
    ARE_ON.store(true, std::sync::atomic::Ordering::Relaxed);
}
