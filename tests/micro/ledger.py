#!/usr/bin/env python3
"""Where the CPU of a request goes, node by node (docs/benchmarks.md).

    perf script -F comm,pid,ip,sym | tests/micro/ledger.py MICROSECONDS [FOLDED]

MICROSECONDS is what `dunlin bench` measured for one request, all nodes together; it is shared out by samples.
FOLDED, if given, is written for a program that draws flame graphs.
"""

import re
import sys
from collections import Counter, defaultdict

# A sample counts for the innermost frame that one of these names.
LINES = {
    "`malloc` and `free`": r"^_?mi_",
    "HTTP: system calls of TCP": r"TcpStream|^__libc_recv$|^__GI___writev",
    "QUIC: system calls of UDP": r"quinn_udp|^__libc_sendmsg|^__recvmmsg",
    "QUIC: packets, AEAD, streams": r"^<?quinn|transport::(peer|reader|queue)",
    "messages: encoding, decoding": r"transport::frame",
    "HTTP: our handler, tokens": r"runtime::http::",
    "HTTP: hyper": r"^<?hyper::",
    "the node's decisions: index, clocks, tallies, timers": r"dunlin::node::",
    "reading records: cache, page cache": r"runtime::(cold_reads|hot_cache)",
    "sync of the log": r"^fdatasync",
    "writing to the log": r"runtime::(flusher|append_queue)",
    "compaction, scrub, making and sealing segments": r"runtime::(compactor|scrubber|log_jobs)|store::job",
}
REST = "the driver, tokio, `epoll`, the rest"


def samples(text):
    """Process and frames, the innermost first."""
    for block in text.strip().split("\n\n"):
        head, *frames = block.strip().splitlines()
        yield head.split()[-1], [frame.strip().partition(" ")[2] for frame in frames]


def line_of(frames):
    return next((line for frame in frames for line, names in LINES.items() if re.search(names, frame)), REST)


def folded(frames):
    """Our own functions and the system calls, under the line that they count for."""
    kept = [frame for frame in reversed(frames) if re.match(r"dunlin::(?!cli|main)|__(x64|se)_sys_", frame)]
    return ";".join([line_of(frames)] + [re.sub(r"dunlin::|<impl .*>::|::\{\{closure\}\}", "", frame) for frame in kept])


def main(microseconds, folded_file=None):
    by_process = defaultdict(list)
    for process, frames in samples(sys.stdin.read()):
        by_process[process].append(frames)
    nodes = [own for own in by_process.values() if any("dunlin::node::" in " ".join(frames) for frames in own)]
    if not nodes:
        sys.exit("no samples of a node: record with -g, of a build with frame pointers")
    nodes.sort(key=len, reverse=True)
    each_us = float(microseconds) / sum(map(len, nodes))
    counts = [Counter(map(line_of, own)) for own in nodes]
    rows = [(line, [count[line] for count in counts]) for line in [*LINES, REST]]
    for line, row in [*rows, ("together", list(map(len, nodes)))]:
        print(f"| {line} |", *(f"{count * each_us:.1f} |" for count in [*row, sum(row)]))
    if folded_file:
        stacks = Counter(folded(frames) for own in nodes for frames in own)
        with open(folded_file, "w") as out:
            out.writelines(f"{stack} {count}\n" for stack, count in sorted(stacks.items()))


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    main(*sys.argv[1:])
