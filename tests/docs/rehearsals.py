"""What the rehearsals of the manual and of the examples share."""

from amends.producers import workflow


def as_job(tool, *arguments, **options):
    """Return a job that makes one call."""

    def job():
        with workflow("job", **(options or {"on_existing": "retry"})):
            tool(*arguments)

    return job
