"""The cases of history.sh."""

from clusters import (
    check,
    command_line,
    controller,
    describe,
    eventually,
    join,
    kafka,
    kill_controller,
    milepost,
    mirror,
    run,
    spawn,
    verify,
)
from recorder import TOPICS, Recorder

kafka.wait_ready()
recorder = Recorder(kafka, milepost)


def wait_for_all(condition, pause=0.5):
    def attempt():
        topics = describe()["topics"].values()
        check(len(topics) == TOPICS and all(map(condition, topics)), f"the topics stay {list(topics)}")

    eventually(attempt, pause)


def the_controller_is_killed_during_the_copy():
    mirror("create", "old", "--topics", "history.*", "--groups", ".*")
    wait_for_all(lambda topic: topic["state"] == "mirroring")
    kill_controller(controller())
    recorder.wait_for_load()


def the_controller_is_killed_at_each_step_of_the_promotion():
    promotion = spawn("promote", *command_line("mirror", "promote", "old", "--topics", ".*"))
    wait_for_all(lambda topic: topic["waiting_for"])
    kill_controller(controller())
    recorder.stop()
    broker = controller()
    wait_for_all(lambda topic: topic["state"] != "promoting" or all("no records" in text for text in topic["waiting_for"]))
    kill_controller(broker)
    broker = controller()
    wait_for_all(lambda topic: topic["state"] != "promoting", 0.02)
    kill_controller(broker)
    join(promotion)
    verify(".*")


def the_history_has_no_violation():
    recorder.move()
    return recorder.check()


run(the_controller_is_killed_during_the_copy, the_controller_is_killed_at_each_step_of_the_promotion, the_history_has_no_violation)
