"""`griffe check` for two source trees. The command itself would add a branch and a worktree to the clone.

usage: python_api.py RELEASED_TREE CURRENT_TREE
"""

import sys

import griffe

# The package exports names by `import NAME as NAME`, which griffe otherwise takes for private imports.
extensions = griffe.load_extensions("griffe_public_redundant_aliases")
released, current = (griffe.load("concurdb", search_paths=[f"{tree}/sdk/python/src"], extensions=extensions, resolve_aliases=True) for tree in sys.argv[1:])

breaks = [breakage.explain() for breakage in griffe.find_breaking_changes(released, current)]
sys.exit("\n".join(breaks) or None)
