"""The applications. Each works at a low rate with its library's defaults, and checks its data."""

from drill.apps.base import Application
from drill.apps.carts import Carts
from drill.apps.coordination import Election, Transfers
from drill.apps.queues import BullMq, Celery, Dramatiq, Rq, Streams
from drill.apps.redis_tools import Cache, Limiter, Subscribers
from drill.apps.sessions import Gunicorn, Uwsgi
from drill.apps.storage import Bystander, LargeValues, Timeline

_ALL: list[type[Application]] = [
    *(Celery, BullMq, Rq, Dramatiq, Streams, Cache, Limiter, Subscribers),
    *(Uwsgi, Gunicorn, Transfers, Election, Carts, LargeValues, Timeline, Bystander),
]
APPLICATIONS = {app.name: app for app in _ALL}
