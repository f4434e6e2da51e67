"""The cases of flink_crash.sh."""

from application import crash_brokers
from clusters import run, same
from flink_job import PERIODIC, Job


def crash_before_the_commit(job):
    pending = job.process()
    checkpoint = job.checkpoint(commit=False)
    job.program.kill()
    crash_brokers()
    same(len(job.results()), pending.start, "the committed results before the job starts")
    job.start(checkpoint)
    job.expect()


def crash_in_a_transaction(job):
    checkpoint = job.advance()
    job.process()
    job.program.kill()
    crash_brokers()
    job.start(checkpoint, {**PERIODIC, "restart-strategy.type": "exponential-delay"})
    job.expect()


def crash_under_load(job):
    with job.load():
        job.wait_for_progress()
        crash_brokers()
        job.wait_for_progress()
    job.expect()


def crash_three_times(job):
    job.start()
    job.advance()
    crash_before_the_commit(job)
    crash_in_a_transaction(job)
    crash_under_load(job)
    job.program.kill()
    return f"{job.written} results"


def each_result_is_written_once_with_incrementing_ids():
    return crash_three_times(Job("incrementing"))


def each_result_is_written_once_with_pooled_ids():
    return crash_three_times(Job("pooling", "POOLING"))


run(each_result_is_written_once_with_incrementing_ids, each_result_is_written_once_with_pooled_ids)
