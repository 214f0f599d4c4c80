"""The base class of the package's exceptions."""


class ConcurError(Exception):
    """The base class of every error that Concur reports."""
