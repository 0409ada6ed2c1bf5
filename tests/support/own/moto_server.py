"""Runs moto's server on loopback, at the port in the first argument, with two repairs that change no answer."""

import functools
import logging
import sys
import threading

from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
from moto.sqs import models
from werkzeug.serving import make_server

# moto's queues are not thread-safe: a delete can drop a message that is sent meanwhile. So requests take turns, and a
# long poll gives up its turn while it waits.
turn = threading.RLock()
models.Condition = lambda: threading.Condition(turn)
moto = DomainDispatcherApplication(create_backend_app)


def one_at_a_time(environment, respond):
    with turn:
        return moto(environment, respond)


# For each message, moto computes all attributes of its queue several times. Now it only counts for those who ask.
class Later(functools.partial):
    def __str__(self):
        return str(self())


for suffix in ["", "_delayed", "_not_visible"]:
    name = f"approximate_number_of_messages{suffix}"
    count = getattr(models.Queue, name).fget
    setattr(models.Queue, name, property(lambda queue, count=count: Later(count, queue)))
models.camelcase_to_underscores = functools.cache(models.camelcase_to_underscores)

logging.getLogger("werkzeug").setLevel(logging.WARNING)
server = make_server("127.0.0.1", int(sys.argv[1]), one_at_a_time, threaded=True)
print("moto is ready", flush=True)
server.serve_forever()
