"""The cases of flink_move.sh."""

from clusters import SECONDS_MAX, check, kafka, milepost, mirror, run, wait_copied
from flink_job import Job

kafka.wait_ready()
busy, idle = Job("busy", cluster=kafka), Job("idle", cluster=kafka)
TOPICS = "(busy|idle)-.*"
savepoints = {}


def jobs_stop_on_kafka_and_their_topics_are_promoted():
    mirror("create", "old", "--topics", TOPICS)
    for job in (busy, idle):
        job.start()
        job.advance()
        if job is busy:
            job.process()
        savepoints[job] = job.stop_with_savepoint()
        # The job reads these from the copy.
        job.write()
        wait_copied(job.input, job.output)
    mirror("promote", "old", "--topics", TOPICS)
    busy.cluster = idle.cluster = milepost


def resume(job, options=None):
    job.start(savepoints[job], options)
    job.advance()
    job.program.kill()
    return f"{job.written} results"


def a_savepoint_with_transactions_of_kafka_fails_the_job():
    busy.start(savepoints[busy])
    check(busy.program.process.wait(SECONDS_MAX) != 0, "the job has not failed")
    check("InvalidPidMappingException" in busy.program.log(), f"another error: {busy.program.log()[-4000:]}")


def that_savepoint_is_exact_with_a_new_uid_for_the_sink():
    return resume(busy, {"sink-uid": "sink-milepost", "execution.state-recovery.ignore-unclaimed-state": "true"})


def the_savepoint_of_an_idle_job_is_exact_without_a_change():
    return resume(idle)


run(
    jobs_stop_on_kafka_and_their_topics_are_promoted,
    a_savepoint_with_transactions_of_kafka_fails_the_job,
    that_savepoint_is_exact_with_a_new_uid_for_the_sink,
    the_savepoint_of_an_idle_job_is_exact_without_a_change,
)
