"""The modules that Celery, RQ, Dramatiq, uWSGI and gunicorn load in their own processes."""
