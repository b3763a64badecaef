from tests.support.fixtures import committed_on_server, crowd, payer, quick_flush, what_the_server_says
from tests.support.processors import control, processor, shared_processor

__all__ = [
    "committed_on_server",
    "control",
    "crowd",
    "payer",
    "processor",
    "quick_flush",
    "shared_processor",
    "what_the_server_says",
]
