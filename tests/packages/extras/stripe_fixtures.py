import pytest
import stripe

from .stripe_stand_in import StandIn


@pytest.fixture(scope="module")
def shared_stand_in(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch, StandIn() as server:
        patch.setenv("no_proxy", "127.0.0.1")
        # The SDK would write an id for its telemetry to the home folder, also in a server that a test starts.
        patch.setattr(stripe, "enable_telemetry", False)
        patch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.mktemp("stripe")))
        yield server


@pytest.fixture
def stand_in(shared_stand_in):
    shared_stand_in.reset()
    return shared_stand_in
