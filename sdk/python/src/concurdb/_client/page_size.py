"""The size of the pages in which a large range is read. They grow, so that a distant client makes few round trips."""

from collections.abc import Sequence

from .messages import KeyValue

FIRST_PAGE_KEYS = 256
# The memory for the pages that one round of requests returns.
ROUND_BYTES = 8 << 20
# The memory of a decoded key, besides its key and value.
_KEY_OVERHEAD_BYTES = 256
# A node of release 0.1.2 ignores the limit in bytes, and large values may follow small ones.
_GROWTH_MAX = 8


def next_page_keys(page: Sequence[KeyValue], bytes_max: int) -> int:
    """The number of keys to request after a page that is not empty."""
    page_bytes = sum(len(item.key) + len(item.value) for item in page) + len(page) * _KEY_OVERHEAD_BYTES
    fitting_count = len(page) * bytes_max // page_bytes
    return max(min(fitting_count, len(page) * _GROWTH_MAX), 1)


def page_header(bytes_max: int) -> str:
    """Makes a member end a page that has a limit after this many bytes."""
    return f"grpc-metadata-concur-optional-page-bytes: {bytes_max}\r\n"
