"""Finds the locks and atomic words that two busy threads of a process share, by stepping through one call of each.

Usage: python3 locks.py PID [PEER]. A call reaches from one sendto to the next. The process PEER, whose calls would time
out, is stopped meanwhile. Prints the cells of a row, and each shared word to standard error. It needs x86-64.
"""
import collections, contextlib, ctypes, functools, os, re, signal, struct, subprocess, sys, time

SINGLESTEP, GETREGS, DETACH, SYSCALL, SEIZE, INTERRUPT, ALL_THREADS = 9, 12, 17, 24, 0x4206, 0x4207, 0x40000000
# Positions in user_regs_struct. NUMBERED is in the order in which instructions number the registers.
RAX, ORIG_RAX, RIP, NUMBERED = 10, 15, 16, [10, 11, 12, 5, 19, 4, 13, 14, 9, 8, 7, 6, 3, 2, 1, 0]
SENDTO, CACHE_LINE_BYTES, CORES = 44, 64, 16
pid, peers = int(sys.argv[1]), [int(peer) for peer in sys.argv[2:]]
libc, registers = ctypes.CDLL(None, use_errno=True), (ctypes.c_int64 * 27)()
libc.ptrace.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p]
memory, maps = os.open(f"/proc/{pid}/mem", os.O_RDONLY), [line.split() for line in open(f"/proc/{pid}/maps")]
maps = [(range(*(int(end, 16) for end in row[0].split("-"))), row[-1]) for row in maps]
vdso = next(addresses for addresses, name in maps if name == "[vdso]")


def ptrace(request, thread, data=None):
    if libc.ptrace(request, thread, None, data):
        sys.exit(f"cannot trace thread {thread}: {os.strerror(ctypes.get_errno())}")


def resume(request, thread):
    ptrace(request, thread)
    os.waitpid(thread, ALL_THREADS)
    ptrace(GETREGS, thread, registers)


def has_sent():
    return registers[ORIG_RAX] == SENDTO and registers[RAX] > 0


@functools.cache
def decode(rip):
    """The name and the width of an atomic instruction, and its address: base, index, scale and offset."""
    code, rex, width = list(os.pread(memory, 16, rip)), 0, 4
    is_locked = 0xF0 in code[: 1 + (code[0] == 0x66)]
    while code[0] in (0xF0, 0x66) or code[0] >> 4 == 4:
        prefix = code.pop(0)
        rex, width = (prefix, 8 if prefix & 8 else width) if prefix >> 4 == 4 else (rex, width)
    if not is_locked and (code[0] not in (0x86, 0x87) or code[1] >= 0xC0):
        return None
    opcode = code.pop(0)
    opcode = code.pop(0) if opcode == 0x0F else opcode
    name = {0xB0: "cmpxchg", 0x86: "xchg"}.get(opcode & ~1, "other")
    mode, base, index, scale = code[0] >> 6, code.pop(0) & 7, 4, 0
    if base == 4:
        scale, index, base = code[0] >> 6, code[0] >> 3 & 7 | (rex & 2) << 2, code.pop(0) & 7
    elif (mode, base) == (0, 5):
        immediate = {0x80: 1, 0x81: 4, 0x83: 1, 0xBA: 1}.get(opcode, 0)
        offset = rip + 16 - len(code) + 4 + immediate + struct.unpack("i", bytes(code[:4]))[0]
        return name, width if opcode & 1 else 1, None, None, 0, offset
    offset = [0, *struct.unpack("b", bytes(code[:1])), *struct.unpack("i", bytes(code[:4]))][mode]
    index = None if index == 4 else NUMBERED[index]
    return name, width if opcode & 1 else 1, NUMBERED[base | (rex & 1) << 3], index, scale, offset


def is_exclusive(width, bits):
    """By the bits that a cmpxchg sets: the mutex and the RwLock of parking_lot, then those of std and glibc."""
    return (width, bits) in [(1, 1), (8, 8), (4, 1), (4, 0x3FFFFFFF), (4, 2), (4, 3)]


def trace(thread):
    """A call's instructions, and for each word: [atomic instructions, acquisitions, held, first place, first time]."""
    count, words, held = 0, {}, {}
    ptrace(GETREGS, thread, registers)
    while True:
        rip = registers[RIP]
        if atomic := decode(rip):
            name, width, base, index, scale, offset = atomic
            address = offset + sum(registers[at] << by for at, by in [(base, 0), (index, scale)] if at is not None)
            read = lambda: int.from_bytes(os.pread(memory, width, address), "little")
            before = read()
        resume(SINGLESTEP, thread)
        # A string instruction stops after each byte, and reading the clock starts anew if it takes this long.
        count += registers[RIP] != rip and rip not in vdso
        if atomic:
            word, after = words.setdefault(address, [0, 0, 0, rip, count]), read()
            word[0] += 1
            # If another thread waits, the release begins with an instruction that changes nothing.
            if address in held and not after & ~before:
                bits, since = held.pop(address)
                # The first reader of std's RwLock looks like the owner of a mutex, until it leaves.
                if (width, bits) != (4, 1) or name == "xchg":
                    word[1:3] = word[1] + 1, word[2] + count - since
            elif name == "cmpxchg" and after & before == before and is_exclusive(width, after - before):
                held.setdefault(address, (after - before, count))
        if has_sent():
            return count, words


def places(rips):
    """For each address, the innermost function that is not one of a lock. addr2line is slow, so it reads a file once."""
    files, found = collections.defaultdict(list), {}
    for rip in rips:
        files[next(name for addresses, name in maps if rip in addresses)].append(rip)
    for path, inside in files.items():
        start = next(addresses.start for addresses, name in maps if name == path)
        text = subprocess.check_output(["addr2line", "-aCfie", path, *(hex(rip - start) for rip in inside)], text=True)
        for rip, frames in zip(inside, re.split(r"(?m)^0x[0-9a-f]+\n", text)[1:]):
            names = frames.splitlines()[::2]
            found[rip] = next((name for name in names if "keyraft" in name or "kryoptic" in name), names[-1])
    return found


def thread_times():
    times = collections.Counter()
    for thread in os.listdir(f"/proc/{pid}/task"):
        with contextlib.suppress(OSError), open(f"/proc/{pid}/task/{thread}/schedstat") as file:
            times[int(thread)] = int(file.read().split()[0])
    return times


def times_in_a_second():
    before = thread_times()
    time.sleep(1)
    return thread_times() - before


busy = times_in_a_second()
(first, _), (second, _) = busy.most_common(2)
# A step is much faster without a switch of processors.
for thread in 0, first, second:
    os.sched_setaffinity(thread, [min(os.sched_getaffinity(thread))])
for thread in first, second:
    ptrace(SEIZE, thread)
    resume(INTERRUPT, thread)
    while not has_sent():
        resume(SYSCALL, thread)
# The peer answers, or sends its next requests.
time.sleep(0.2)
try:
    for peer in peers:
        os.kill(peer, signal.SIGSTOP)
    # Timers take the same time without calls.
    times = busy - times_in_a_second()
    (count, words), (_, others) = trace(first), trace(second)
finally:
    for peer in peers:
        os.kill(peer, signal.SIGCONT)
for thread in first, second:
    ptrace(DETACH, thread)

# One thread may send its request on the connection from which the other has read its answer. That is not shared.
words = {at: word for at, word in words.items() if at in others and abs(word[4] - others[at][4]) < count / 2}
shared, lines = sorted(words.values(), key=lambda word: -word[2]), collections.Counter()
for address, word in words.items():
    lines[address // CACHE_LINE_BYTES] += word[0]
place = places(word[3] for word in shared)
for atomics, acquisitions, instructions, rip, _ in shared:
    print(f"{atomics:4} atomic, {acquisitions} exclusive, {instructions:6} held: {place[rip]}", file=sys.stderr)
atomics, acquisitions, instructions = (sum(word[at] for word in shared) for at in range(3))
other_time = max((times[thread] for thread in times.keys() - {first, second}), default=0)
lock_share, thread_share = shared[0][2] / count, other_time / sum(times.values())
serial = max(lock_share, thread_share)
cells = [count, atomics, max(lines.values()), acquisitions, instructions, f"{lock_share:.1%}", f"{thread_share:.1%}"]
print(*cells, f"{1 / (serial + (1 - serial) / CORES):.1f}", sep="\t")
