#!/usr/bin/env python3
"""How long a member takes to join another one that holds gigabytes while clients write, and how long their puts wait meanwhile.

    scripts/join.py [--rounds 3] [--keys 500000] [--value-bytes 4096] [--rate 5000] [--seconds 180]
    scripts/join.py --away 35 --keys 250000 --value-bytes 4000 --rate 2000

With --away one of three members is stopped for so long instead, and how long it takes until it has what the leader has. With
--lose-pages it has lost its page file meanwhile, with --lose-log its log.

COFFER_BIN and COFFER_BENCH name the binaries (default target/release). All runs on this machine and on one disk: a round first puts
without a joining member, to tell what the machine itself makes puts wait. The puts come at a fixed rate, whatever the answers take, from
as many clients as that needs; they go on for --seconds, and the member is to serve by then.
"""

import argparse
import json
import os
import re
import shutil
import socket
import statistics
import subprocess
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

RELEASE = Path(__file__).resolve().parent.parent / "target" / "release"
COFFER = os.environ.get("COFFER_BIN", RELEASE / "coffer")
BENCH = os.environ.get("COFFER_BENCH", RELEASE / "coffer-bench")
CLIENTS = 512
QUIET_SECONDS = 40
SAME_ENTRIES = 1_000


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


class Member:
    def __init__(self, name, work):
        self.name, self.directory = name, work / name
        self.client, self.peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        self.process = None

    def start(self, cluster, state):
        flags = [f"--name={self.name}", f"--data-dir={self.directory}", "--quota-backend-bytes=17179869184"]
        flags += [f"--listen-client-urls={self.client}", f"--advertise-client-urls={self.client}"]
        flags += [f"--listen-peer-urls={self.peer}", f"--initial-advertise-peer-urls={self.peer}"]
        flags += ["--initial-cluster=" + ",".join(f"{member.name}={member.peer}" for member in cluster)]
        flags += [f"--initial-cluster-state={state}"]
        self.process = subprocess.Popen([COFFER, *flags], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def wait(self, seconds):
        """How long it takes until it answers a linearizable read."""
        begun = time.monotonic()
        while time.monotonic() - begun < seconds:
            try:
                with urllib.request.urlopen(f"{self.client}/health", timeout=2) as answer:
                    if b'"true"' in answer.read():
                        return time.monotonic() - begun
            except OSError:
                pass
            time.sleep(0.2)
        raise SystemExit(f"{self.name} does not serve after {seconds} s")

    def applied(self):
        """How many entries it has applied; 0 while it does not answer."""
        try:
            with urllib.request.urlopen(f"{self.client}/metrics", timeout=2) as answer:
                text = answer.read().decode()
            return float(re.search(r"^etcd_server_proposals_applied_total (\S+)", text, re.M).group(1))
        except OSError:
            return 0

    def memory(self):
        """What it holds in MB, without the page cache."""
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.search(r"RssAnon:\s+(\d+)", status).group(1)) >> 10

    def stop(self):
        if self.process:
            self.process.terminate()
            self.process.wait()


def load(member, *arguments):
    with tempfile.NamedTemporaryFile() as out:
        command = [BENCH, "load", "--endpoints", member.client, "--json", out.name, *arguments]
        subprocess.run([str(word) for word in command], check=True, stdout=subprocess.DEVNULL)
        return json.loads(Path(out.name).read_text())


def puts(member, asked, seconds, *more):
    """The longest wait in each second, in milliseconds."""
    paced = ["--work", "put", "--keys", asked.keys, "--rate", asked.rate, "--clients", CLIENTS, "--seconds", seconds]
    return [us / 1000 for us in load(member, *paced, *more)["longest_us_by_second"]]


def member_command(first, *words):
    command = [COFFER, "member", *words, f"--endpoints={first.client}"]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def join(first, work, asked):
    """Seconds until the new member serves, and the longest put until then."""
    second = Member("second", work)
    told = {}
    writing = threading.Thread(target=lambda: told.update(waits=puts(first, asked, asked.seconds)))
    writing.start()
    time.sleep(5)
    try:
        added = member_command(first, "add", "second", f"--peer-urls={second.peer}")
        second.start([first, second], "existing")
        took = second.wait(asked.seconds - 5)
        writing.join()
        member_command(first, "remove", added.split()[1])
        return took, max(told["waits"][: int(took) + 6])
    finally:
        second.stop()
        shutil.rmtree(second.directory, ignore_errors=True)


def away(members, asked):
    """Seconds until a member that was stopped has what the leader has, and the most memory that the leader takes meanwhile."""
    status = json.loads(member_command(members[0], "status", "-w", "json"))
    names = {entry["role"]: entry["name"] for entry in status}
    leader = next(member for member in members if member.name == names["leader"])
    follower = next(member for member in members if member.name == names["voter"])
    size = ("--value-bytes", asked.value_bytes)
    writing = threading.Thread(target=puts, args=(leader, asked, asked.seconds, *size))
    writing.start()
    time.sleep(5)
    had, most = follower.applied(), 0
    follower.stop()
    if asked.lose_pages:
        (follower.directory / "pages").unlink()
    if asked.lose_log:
        shutil.rmtree(follower.directory / "wal")
    time.sleep(asked.away)
    lacks = leader.applied() - had
    follower.start(members, "new")
    begun = time.monotonic()
    while True:
        has, wanted = follower.applied(), leader.applied()
        if has and wanted and has + min(SAME_ENTRIES, asked.rate) >= wanted:
            break
        most = max(most, leader.memory())
        time.sleep(0.1)
    took = time.monotonic() - begun
    writing.join()
    return lacks, took, most


def measure_away(work, asked):
    members = [Member(name, work) for name in ("first", "second", "third")]
    try:
        for member in members:
            member.start(members, "new")
        for member in members:
            member.wait(30)
        load(members[0], "--work", "fill", "--keys", asked.keys, "--value-bytes", asked.value_bytes)
        for number in range(asked.rounds):
            lacks, took, most = away(members, asked)
            print(f"round {number + 1}: lacked {lacks:.0f} entries, had them after {took:.0f} s; the leader held {most} MB", flush=True)
    finally:
        for member in members:
            member.stop()


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--keys", type=int, default=500_000)
    parser.add_argument("--value-bytes", type=int, default=4096)
    parser.add_argument("--rate", type=int, default=5_000)
    parser.add_argument("--seconds", type=int, default=180)
    parser.add_argument("--away", type=int)
    parser.add_argument("--lose-pages", action="store_true")
    parser.add_argument("--lose-log", action="store_true")
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=os.environ.get("TMPDIR", "/var/tmp")) as directory:
        if asked.away:
            return measure_away(Path(directory), asked)
        first = Member("first", Path(directory))
        try:
            first.start([first], "new")
            first.wait(30)
            load(first, "--work", "fill", "--keys", asked.keys, "--value-bytes", asked.value_bytes)
            rounds = []
            for number in range(asked.rounds):
                quiet = max(puts(first, asked, QUIET_SECONDS))
                took, longest = join(first, Path(directory), asked)
                rounds.append((took, longest, quiet))
                print(f"round {number + 1}: serves after {took:.0f} s; longest put {longest:.0f} ms, without a join {quiet:.0f} ms", flush=True)
            took, longest, quiet = (statistics.median(each) for each in zip(*rounds))
            print(f"median: serves after {took:.0f} s; longest put {longest:.0f} ms, without a join {quiet:.0f} ms")
        finally:
            first.stop()


if __name__ == "__main__":
    main()
