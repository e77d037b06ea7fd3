"""The Celery application. The check and its worker each choose a node for it."""

from celery import Celery

app = Celery("celery_tasks")


@app.task
def add(first: int, second: int) -> int:
    return first + second


@app.task
def total(numbers: list[int]) -> int:
    return sum(numbers)
