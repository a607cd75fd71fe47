"""Becomes the package `leat_events`, from the copy in the wheel of `leat-eventsourcing`.

That wheel installs this file as `leat_events.py`. Python prefers a package to a module of the same name, so
`leat-events` takes over if it is installed too, and the two distributions have no file in common.

Type checkers find the copy through `leat_eventsourcing.pth`. That file alone would not do, because Python ignores it in
a folder that `pip install --target` has filled, as for Lambda.
"""

import os
import sys
from importlib.machinery import SourceFileLoader

__path__ = [os.path.join(os.path.dirname(__file__), "leat_eventsourcing.bundled", "leat_events")]
__package__ = __name__
__spec__.submodule_search_locations = __path__
SourceFileLoader(__name__, os.path.join(__path__[0], "__init__.py")).exec_module(sys.modules[__name__])
