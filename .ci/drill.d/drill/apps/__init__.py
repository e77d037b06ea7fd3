"""The applications. Each works at a low rate with its library's defaults, and checks its data."""

from drill.apps.base import Application
from drill.apps.carts import Carts
from drill.apps.changes import Mirror, Search
from drill.apps.coordination import Election, Transfers
from drill.apps.etcd.base import EtcdApplication
from drill.apps.etcd.kubernetes import Kubernetes, UncachedKubernetes
from drill.apps.etcd.postgres import Patroni
from drill.apps.etcd.transactions import Transactions
from drill.apps.queues import BullMq, Celery, Dramatiq, Rq, Streams
from drill.apps.redis_tools import Cache, Limiter, Subscribers
from drill.apps.sessions import Gunicorn, Logouts, Uwsgi
from drill.apps.storage import Bystander, LargeValues, Timeline

_ALL: list[type[Application]] = [
    *(Celery, BullMq, Rq, Dramatiq, Streams, Cache, Limiter, Subscribers),
    *(Uwsgi, Gunicorn, Transfers, Election, Carts, LargeValues, Timeline, Bystander),
    *(Logouts, Search, Mirror),
    *(Kubernetes, UncachedKubernetes, Patroni, Transactions),
]
APPLICATIONS = {app.name: app for app in _ALL}
ON_ETCD = {app.name for app in _ALL if issubclass(app, EtcdApplication)}
# The applications that a whole drill and a short one run by default.
WHOLE = [name for name in APPLICATIONS if name != UncachedKubernetes.name]
SHORT = [name for name in APPLICATIONS if name not in {*ON_ETCD, Mirror.name}]
