"""`griffe check` for two source trees. The command itself would add a branch and a worktree to the clone.

usage: python_api.py RELEASED_TREE CURRENT_TREE
"""

import sys

import griffe

# The package exports names by `import NAME as NAME`, which griffe otherwise takes for private imports.
extensions = griffe.load_extensions("griffe_public_redundant_aliases")
released, current = (griffe.load("concurdb", search_paths=[f"{tree}/sdk/python/src"], extensions=extensions, resolve_aliases=True) for tree in sys.argv[1:])


def is_still_inherited(breakage):
    """griffe compares only the direct bases, and does not know that type parameters imply `Generic`."""
    if breakage.kind is not griffe.BreakageKind.CLASS_REMOVED_BASE:
        return False
    ancestors = {ancestor.path for ancestor in breakage.obj.mro()} | ({"typing.Generic"} if breakage.obj.type_parameters else set())
    return all(base.canonical_path in ancestors for base in breakage.old_value)


breaks = [breakage.explain() for breakage in griffe.find_breaking_changes(released, current) if not is_still_inherited(breakage)]
sys.exit("\n".join(breaks) or None)
