"""The Celery application."""

from celery import Celery

from drill.workers.jobs import record

app = Celery("celery_tasks")
app.task(name="record")(record)


@app.task
def add(first: int, second: int) -> int:
    return first + second


@app.task
def total(numbers: list[int]) -> int:
    return sum(numbers)
