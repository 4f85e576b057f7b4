"""Runs a command under the restrictions of a systemd unit, on a machine where systemd is not running.

    python sandbox.py UNIT COMMAND...

Applies the directives that can stop a working program: the system call filter, the directives that
systemd implements with seccomp, the read-only file system, the capabilities, umask and file limit.
Only the paths in ReadWritePaths are writable, so the caller lists the state directory there.
"""

import ctypes
import errno
import functools
import mmap
import os
import pathlib
import resource
import socket
import stat
import subprocess
import sys

Unit = dict[str, list[str]]

LIBC = ctypes.CDLL(None, use_errno=True)
SECCOMP = ctypes.CDLL("libseccomp.so.2")
SECCOMP.seccomp_init.restype = ctypes.c_void_p

# From seccomp.h.
KILL_PROCESS, ERRNO, ALLOW = 0x80000000, 0x00050000, 0x7FFF0000
EQUAL, MASKED_EQUAL = 4, 7
# From the kernel's headers.
MS_BIND, MS_REC, MS_PRIVATE = 0x1000, 0x4000, 0x40000
CLONE_NEWNS, CLONE_NEWUSER = 0x20000, 0x10000000
AT_FDCWD, AT_RECURSIVE, MOUNT_ATTR_RDONLY, SYS_MOUNT_SETATTR = -100, 0x8000, 1, 442
PR_CAPBSET_DROP = 24


class Comparison(ctypes.Structure):
    """A condition on one argument of a system call (`struct scmp_arg_cmp`)."""

    _fields_ = (
        ("argument", ctypes.c_uint),
        ("operator", ctypes.c_int),
        ("first", ctypes.c_uint64),
        ("second", ctypes.c_uint64),
    )


class Filter:
    """One seccomp filter. Loading it also sets NoNewPrivileges."""

    def __init__(self, default: int) -> None:
        self.context = ctypes.c_void_p(SECCOMP.seccomp_init(ctypes.c_uint32(default)))

    def add(self, action: int, call: str, *conditions: Comparison) -> None:
        number = SECCOMP.seccomp_syscall_resolve_name(call.encode())
        if number < 0:  # A call of another architecture.
            return
        array = (Comparison * len(conditions))(*conditions)
        check(SECCOMP.seccomp_rule_add_array(self.context, ctypes.c_uint32(action), number, len(array), array))

    def load(self) -> None:
        check(SECCOMP.seccomp_load(self.context))


def check(result: int) -> None:
    if result != 0:
        code = ctypes.get_errno() if result == -1 else -result
        raise OSError(code, os.strerror(code))


def read_unit(text: str) -> Unit:
    """Returns the values of each directive in order. An empty value resets the list, as in a drop-in."""
    unit: Unit = {}
    for line in text.splitlines():
        key, is_directive, value = line.partition("=")
        if is_directive and not key.startswith("#"):
            unit[key] = [*unit.get(key, []), value] if value else []
    return unit


@functools.cache
def groups() -> dict[str, list[str]]:
    listing = subprocess.run(["systemd-analyze", "syscall-filter"], capture_output=True, text=True, check=True)
    found: dict[str, list[str]] = {}
    members: list[str] = []
    for line in listing.stdout.splitlines():
        if line.startswith("@"):
            members = found.setdefault(line.strip(), [])
        elif line.strip() and not line.strip().startswith("#"):
            members.append(line.strip())
    return found


def expand(names: list[str]) -> set[str]:
    return set().union(*(expand(groups()[name]) if name.startswith("@") else {name} for name in names))


def allowed_calls(unit: Unit) -> set[str]:
    allowed = expand(["@default"])
    for value in unit["SystemCallFilter"]:
        calls = expand(value.removeprefix("~").split())
        allowed = allowed - calls if value.startswith("~") else allowed | calls
    return allowed


def has_bits(argument: int, bits: int) -> Comparison:
    return Comparison(argument, MASKED_EQUAL, bits, bits)


def restrict_calls(unit: Unit) -> None:
    error = unit.get("SystemCallErrorNumber")
    allow_list = Filter(ERRNO | getattr(errno, error[-1]) if error else KILL_PROCESS)
    for call in allowed_calls(unit):
        allow_list.add(ALLOW, call)

    arguments = Filter(ALLOW)
    families = {getattr(socket, name) for value in unit["RestrictAddressFamilies"] for name in value.split()}
    for family in set(range(64)) - families:
        arguments.add(ERRNO | errno.EAFNOSUPPORT, "socket", Comparison(0, EQUAL, family))
    if unit.get("MemoryDenyWriteExecute") == ["yes"]:
        arguments.add(ERRNO | errno.EPERM, "mmap", has_bits(2, mmap.PROT_EXEC | mmap.PROT_WRITE))
        arguments.add(ERRNO | errno.EPERM, "mprotect", has_bits(2, mmap.PROT_EXEC))
    if unit.get("RestrictNamespaces") == ["yes"]:
        arguments.add(ERRNO | errno.ENOSYS, "clone3")
    if unit.get("RestrictSUIDSGID") == ["yes"]:
        arguments.add(ERRNO | errno.ENOSYS, "openat2")
        for call, mode in {"chmod": 1, "fchmod": 1, "fchmodat": 2, "mkdir": 1, "mkdirat": 2}.items():
            for bit in (stat.S_ISUID, stat.S_ISGID):
                arguments.add(ERRNO | errno.EPERM, call, has_bits(mode, bit))
    arguments.load()
    allow_list.load()


def change_mount(path: str, *, set_bits: int = 0, clear_bits: int = 0) -> None:
    attributes = (ctypes.c_uint64 * 4)(set_bits, clear_bits, 0, 0)
    size = ctypes.c_size_t(ctypes.sizeof(attributes))
    check(LIBC.syscall(SYS_MOUNT_SETATTR, AT_FDCWD, path.encode(), AT_RECURSIVE, attributes, size))


def protect_system(writable: list[str]) -> None:
    """Makes all other paths read-only, in a mount namespace of this process alone."""
    uid, gid = os.geteuid(), os.getegid()
    check(LIBC.unshare(CLONE_NEWNS | (CLONE_NEWUSER if uid else 0)))
    if uid:
        for name, text in {"setgroups": "deny", "uid_map": f"{uid} {uid} 1", "gid_map": f"{gid} {gid} 1"}.items():
            pathlib.Path("/proc/self", name).write_text(text)
    check(LIBC.mount(None, b"/", None, ctypes.c_ulong(MS_REC | MS_PRIVATE), None))
    change_mount("/", set_bits=MOUNT_ATTR_RDONLY)
    for path in writable:
        check(LIBC.mount(path.encode(), path.encode(), None, ctypes.c_ulong(MS_BIND), None))
        change_mount(path, clear_bits=MOUNT_ATTR_RDONLY)


def main() -> None:
    unit = read_unit(pathlib.Path(sys.argv[1]).read_text())
    groups()
    os.umask(int(unit["UMask"][-1], 8))
    files = min(int(unit["LimitNOFILE"][-1]), resource.getrlimit(resource.RLIMIT_NOFILE)[1])
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    if unit.get("ProtectSystem") == ["strict"]:
        protect_system([path for value in unit.get("ReadWritePaths", []) for path in value.split()])
    if unit.get("CapabilityBoundingSet") == []:
        for capability in range(int(pathlib.Path("/proc/sys/kernel/cap_last_cap").read_text()) + 1):
            check(LIBC.prctl(PR_CAPBSET_DROP, ctypes.c_ulong(capability), 0, 0, 0))
    restrict_calls(unit)
    os.execv(sys.argv[2], sys.argv[2:])


if __name__ == "__main__":
    main()
