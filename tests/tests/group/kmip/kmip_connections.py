"""At its quota of two, a client loses the connection that has been idle longest."""
import time

from kmip_wire import *


def is_served(connection):
    try:
        connection.call("DiscoverVersions")
        return True
    except OSError:
        return False


older, newer = Connection("db"), Connection("db")
assert is_served(older) and is_served(newer)
# The member counts a connection as idle only after it has sent the answer.
assert any(time.sleep(0.1) or is_served(Connection("db")) for _ in range(50))
assert not is_served(older) and is_served(newer)
