"""The logger of the whole package."""

import logging

log = logging.getLogger("campanile")
