"""Concur's client and consensus lab."""

from ._error import ConcurError as ConcurError
