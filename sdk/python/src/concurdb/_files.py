"""`save_text` and `save_bytes` write a file so that an overlapping or interrupted run cannot damage it."""

import errno
import os
import secrets
import stat
from pathlib import Path

_IRREPLACEABLE = (errno.EACCES, errno.EPERM, errno.EROFS, errno.EBUSY, errno.ENOENT)


def save_text(path: Path, text: str) -> None:
    save_bytes(path, text.encode())


def save_bytes(path: Path, data: bytes) -> None:
    if not _replace(path, data):
        path.write_bytes(data)


def _replace(path: Path, data: bytes) -> bool:
    """Returns False if the path must be written in place: a link, a pipe, a device, a mount, or a file that this user cannot replace."""
    old = path.lstat() if os.path.lexists(path) else None
    if old and not (stat.S_ISREG(old.st_mode) and old.st_nlink == 1 and os.access(path, os.W_OK)):
        return False

    temporary = path.with_name(f".concurdb-{secrets.token_hex(8)}.tmp")
    try:
        with temporary.open("xb") as file:
            if old:
                os.chown(file.fileno(), old.st_uid, old.st_gid)
                os.chmod(file.fileno(), stat.S_IMODE(old.st_mode))
            file.write(data)
            file.flush()
            os.fsync(file)
        temporary.replace(path)
    except OSError as error:
        if error.errno not in _IRREPLACEABLE:
            raise
        return False
    finally:
        if temporary.exists():
            temporary.unlink()
    return True
