"""A workflow that leaves its recorded path is held before it has an effect, and unchanged code never is."""

import asyncio
import itertools
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from unittest import mock

from danube_tasks import InvalidPayload, PermanentError, Queue, StepFailed, worker, workflow
from danube_tasks._steps.fingerprint import fingerprint_of
from danube_tasks.testing import Held, Parked, TestContext
from support import PATIENCE_S, soon


def skipping(call, recorded):
    return f"would run `{call}`, but has not reached its recorded `{recorded}`"


def quiet_for(seconds):
    return mock.patch("danube_tasks._steps.late.REPLAY_QUIET_S", seconds)


class Crash(BaseException):
    pass


class Deploys(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)
        self.enterContext(quiet_for(0.02))
        self.ctx = TestContext()
        self.effects = []
        self.has_own_functions = False

    def script(self, text):
        """Returns a handler. A word is a step or `step:argument`, `?signal` a wait, `+step` a patched step, and `!` a crash."""

        async def handler(ctx):
            for word in text.split():
                name, *arguments = word.lstrip("?+").split(":")
                if word == "!":
                    raise Crash
                if word.startswith("?"):
                    await ctx.wait(name)
                elif not word.startswith("+") or await ctx.patched(name):
                    await ctx.step(name, self.effect(word), *arguments)

        return handler

    def effect(self, word):
        async def run(*arguments):
            self.effects.append(word)

        if self.has_own_functions:
            run.__qualname__ = word.partition(":")[0]
        return run

    def together(self, *scripts):
        async def handler(ctx):
            await asyncio.gather(*(self.script(text)(ctx) for text in scripts))

        return handler

    async def deploy(self, handler, decorator=workflow):
        """Runs the task as far as it gets. Returns the reason if it is held."""
        handler = self.script(handler) if isinstance(handler, str) else handler
        try:
            await soon(self.ctx.run(decorator("jobs")(handler)))
        except Held as held:
            return held.reason
        except (Parked, Crash):
            pass
        return None

    async def test_a_renamed_step_is_held_until_a_rollback(self):
        await self.deploy("charge ?go ship")
        self.ctx.signal("go")
        self.assertEqual(await self.deploy("charge_card ?go ship"), skipping("charge_card", "charge"))
        self.assertIsNone(await self.deploy("charge ?go ship"))
        self.assertEqual(self.effects, ["charge", "ship"])

    async def test_which_edits_hold(self):
        self.has_own_functions = True
        edits = {
            "a b new ?go": skipping("new", "go"),
            "a b ?other": skipping("other", "go"),
            "a b": "would return, but has not reached its recorded `go`",
            "": "would return, but has not reached its recorded `a`",
            "b ?go new": None,
            "b a ?go new": None,
            "a:changed b ?go new": None,
        }
        for edited, reason in edits.items():
            with self.subTest(edited):
                self.ctx = TestContext()
                await self.deploy("a:1 b ?go")
                self.ctx.signal("go")
                self.effects.clear()
                self.assertEqual(await self.deploy(edited), reason)
                self.assertEqual(self.effects, [] if reason else ["new"])

    async def test_an_error_in_the_past_holds(self):
        await self.deploy("a ?go")
        self.assertEqual(
            await self.deploy(lambda ctx: 1 / 0), "would fail with ZeroDivisionError, but has not reached its recorded `a`"
        )

    async def test_a_step_added_to_a_loop_does_not_run_for_past_turns(self):
        self.ctx.signal("turn")
        await self.deploy("?turn reply " * 2)
        self.assertEqual(await self.deploy("?turn reply bill " * 2), skipping("bill", "turn"))
        self.ctx.signal("turn")
        self.assertIsNone(await self.deploy("?turn reply +bill " * 2))
        self.assertEqual(self.effects, ["reply", "reply"])

    async def test_a_patch_applies_to_a_task_that_has_not_passed_it_and_can_be_removed(self):
        await self.deploy("a !")
        await self.deploy("a +new b ?go")
        self.ctx.signal("go")
        self.assertIsNone(await self.deploy("a new b ?go c"))
        self.assertEqual(self.effects, ["a", "+new", "b", "c"])

    async def test_a_patch_hides_no_rename_and_ignores_other_branches(self):
        await self.deploy(self.together("a", "b c ?go"))
        self.assertIsNone(await self.deploy(self.together("a +new", "b c ?go")))
        self.assertEqual(await self.deploy(self.together("a +new", "b +old d ?go")), skipping("d", "c"))
        self.assertEqual(self.effects, ["a", "b", "c", "+new"])

    async def test_an_acceptance_passes_one_change(self):
        await self.deploy("a b !")
        for reason in (skipping("x", "a"), skipping("y", "b")):
            self.assertEqual(await self.deploy("x y c"), reason)
            self.ctx.accept(reason)
        self.assertIsNone(await self.deploy("x y c"))
        self.assertEqual(self.effects, ["a", "b", "x", "y", "c"])

    async def test_an_accepted_addition_hides_no_rename_with_the_same_arguments(self):
        await self.deploy("pay:ann !")
        self.ctx.accept(await self.deploy("audit transfer:ann"))
        self.assertEqual(await self.deploy("audit transfer:ann"), skipping("transfer", "pay"))

    async def test_an_acceptance_is_no_signal_and_does_not_cover_later_entries(self):
        self.ctx.accept(skipping("x", "a"))
        await self.deploy("a ?accept b")
        self.assertEqual(await self.deploy("x"), skipping("x", "a"))
        self.assertEqual(self.effects, ["a"])

    async def test_calls_in_another_order_are_held(self):
        await self.deploy("pay:ann pay:bob !")
        reason = "would confuse the calls of `pay`, whose arguments were recorded in another order"
        for edited in ("pay:cy pay:bob pay:ann", "pay:bob pay:ann"):
            self.assertEqual(await self.deploy(edited), reason)
        self.assertIsNone(await self.deploy("pay:ann pay:bob pay:ann"))
        self.assertEqual(self.effects, ["pay:ann", "pay:bob", "pay:ann"])

    async def test_a_step_that_has_only_tries_cannot_be_renamed(self):
        charge = mock.AsyncMock(side_effect=[ConnectionError, Crash])

        async def handler(ctx):
            await ctx.step("charge", charge)

        await self.deploy(handler)
        self.assertEqual(await self.deploy("pay"), skipping("pay", "charge"))

    async def test_the_arguments_of_a_failed_try_are_not_forgotten(self):
        pay = mock.AsyncMock(side_effect=[ConnectionError, Crash])

        async def handler(ctx):
            await ctx.step("pay", pay, "ann")

        await self.deploy(handler)
        await self.deploy("pay:bob !")
        self.assertIn("would confuse the calls of `pay`", await self.deploy("pay:bob pay:ann"))

    async def test_a_renamed_winner_of_a_race_is_held(self):
        def racing(name):
            async def handler(ctx):
                await ctx.race(ctx.sleep("deadline", 1), self.script(name)(ctx))
                await ctx.sleep("later", 2)
                await ctx.wait("go")

            return handler

        await self.deploy(racing("fast"))
        self.ctx.signal("go")
        self.assertEqual(await self.deploy(racing("quick")), skipping("quick", "fast"))

    async def test_a_wait_that_has_lost_cannot_end_in_the_past(self):
        async def handler(ctx):
            await ctx.race(ctx.wait("go"), ctx.sleep("deadline", 1))
            await self.script("refund !")(ctx)

        await self.deploy(handler)
        self.ctx.signal("go")
        self.assertIn("would run `go`", await self.deploy("?go ship"))

    async def test_a_fan_out_in_another_order_is_held(self):
        def fan_out(items):
            return lambda ctx: ctx.spawn_many("all", "other", items)

        await self.deploy(fan_out(["a", "b"]))
        self.assertIn("would confuse the calls of `all`", await self.deploy(fan_out(["b", "a"])))
        self.assertIn("would confuse the calls of `all`", await self.deploy(fan_out(["b", "c"])))
        for fewer in (["b"], []):
            self.assertIn("would confuse the children of `all`", await self.deploy(fan_out(fewer)))
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.assertIsNone(await self.deploy(fan_out(["a", "changed"])))
        self.assertIn("other items", logs.output[0])

    async def test_a_renamed_and_moved_step_is_held_until_it_is_accepted(self):
        await self.deploy("charge:ann pack !")
        self.assertEqual(await self.deploy("pack pay:ann"), skipping("pay", "charge"))
        self.ctx.accept(skipping("pay", "charge"))
        self.assertIsNone(await self.deploy("pack pay:ann ship"))
        self.assertEqual(self.effects, ["charge:ann", "pack", "pay:ann", "ship"])

    async def test_a_moved_step_is_held_unless_the_log_shows_another_call(self):
        many = ":".join("abcdef")
        held = skipping("pay", "charge")
        for old, new, reason in (
            ("charge", "pay", held),
            ("charge", "pay:ann", held),
            ("charge:ann:5", "pay:ann:6", held),
            (f"charge:{many}:ann", "pay:ann", held),
            ("charge:ann", "pay:bob", None),
        ):
            with self.subTest(old=old, new=new):
                self.ctx = TestContext()
                await self.deploy(f"{old} pack !")
                self.assertEqual(await self.deploy(f"pack {new}"), reason)

    async def test_one_acceptance_settles_a_removed_step_without_a_fingerprint(self):
        self.has_own_functions = True
        await self.deploy("notify notify pack !")
        for entry in self.ctx._store.entries:
            entry.fingerprint = ""
        self.assertEqual(await self.deploy("pack ship"), skipping("ship", "notify"))
        self.ctx.accept(skipping("ship", "notify"))
        for edited in ("pack ship bill !", "pack ship bill mail"):
            self.assertIsNone(await self.deploy(edited))
        self.assertEqual(self.effects[3:], ["ship", "bill", "mail"])

    async def test_one_acceptance_settles_a_removed_wait(self):
        await self.deploy("a ?go")
        self.ctx.accept(await self.deploy("a b c"))
        self.assertIsNone(await self.deploy("a b c"))
        self.assertEqual(self.effects, ["a", "b", "c"])

    async def test_a_step_after_changed_arguments_warns_once(self):
        await self.deploy("pay:ann pay:bob !")
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.assertIsNone(await self.deploy("pay:cy pay:di mail ship"))
        (warning,) = logs.output
        self.assertIn("runs `mail` after `pay` took an entry with other arguments", warning)

    async def test_a_removed_step_only_warns(self):
        def mail(person):
            self.effects.append("mail")

        async def handler(ctx):
            await self.script("pack")(ctx)
            await ctx.step("mail", mail, "ann")

        await self.deploy("charge:ann pack !")
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.assertIsNone(await self.deploy(handler))
        self.assertIn("runs `mail` and has skipped its recorded `charge`", logs.output[0])

    async def test_an_added_argument_hides_no_change_of_order(self):
        await self.deploy("pay:bob !")
        self.assertIn("would confuse the calls of `pay`", await self.deploy("pay:ann:EUR pay:bob:EUR"))
        self.assertIsNone(await self.deploy("pay:bob:EUR pay:ann:EUR pay:bob:EUR"))

    async def test_a_loop_whose_arguments_cannot_be_compared_warns(self):
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            await self.deploy(lambda ctx: [ctx.step("opaque", self.effect("a"), object()) for _ in range(3)])
        self.assertEqual(len(logs.output), 1)

    async def test_a_reason_tells_two_kinds_of_one_name_apart(self):
        await self.deploy("go !")
        self.assertEqual(await self.deploy("?go"), "would run `go`, but has not reached its recorded step `go`")

    async def test_the_steps_that_a_retry_repeats_keep_their_places(self):
        await self.deploy("reserve charge !")
        for entry in self.ctx._store.entries:
            entry.tag = "again"
            entry.value = b'{"tag": "step"}'
        self.assertEqual(await self.deploy("reserve pay"), skipping("pay", "charge"))
        self.assertIsNone(await self.deploy("reserve +new charge"))
        self.assertEqual(self.effects, ["reserve", "charge"] * 2)

    def beside(self, late, prompt):
        async def handler(ctx):
            async def branch():
                await asyncio.sleep(0.03)
                await self.script(late)(ctx)

            await asyncio.gather(branch(), self.script(prompt)(ctx))

        return handler

    async def test_a_wait_that_ends_beside_a_late_branch_hides_no_rename(self):
        async def handler(ctx):
            branch = asyncio.create_task(self.beside("pay", "")(ctx))
            await ctx.wait("go")
            await branch

        self.has_own_functions = True
        await self.deploy("charge ?go")
        self.ctx.signal("go")
        with quiet_for(0.2):
            self.assertEqual(await self.deploy(handler), skipping("pay", "charge"))

    async def test_a_failure_lets_a_late_branch_take_its_entry_before_it_is_cancelled(self):
        decline = mock.AsyncMock(side_effect=PermanentError("declined"))

        async def records_both(ctx):
            with suppress(StepFailed):
                await ctx.step("charge", decline)
            await self.script("reserve !")(ctx)

        async def handler(ctx):
            try:
                async with asyncio.TaskGroup() as group:
                    group.create_task(ctx.step("charge", decline))
                    group.create_task(self.beside("reserve", "")(ctx))
            except* StepFailed:
                await self.script("apologise")(ctx)

        # The handler writes the same log if both steps end at once.
        await self.deploy(records_both)
        with quiet_for(PATIENCE_S):
            self.assertIsNone(await self.deploy(handler))
        self.assertEqual(self.effects, ["reserve", "apologise"])

    async def test_a_stall_does_not_use_up_the_wait_for_a_late_branch(self):
        async def stalling(ctx):
            await asyncio.sleep(0.02)
            time.sleep(0.4)
            await self.beside("late", "")(ctx)

        async def handler(ctx):
            await asyncio.gather(self.script("crashed")(ctx), stalling(ctx))

        await self.deploy("late !")
        with quiet_for(0.3):
            self.assertIsNone(await self.deploy(handler))

    async def test_a_late_branch_hides_no_rename(self):
        self.has_own_functions = True
        await self.deploy("charge pack !")
        with quiet_for(0.2):
            self.assertEqual(await self.deploy(self.beside("pay", "pack")), skipping("pay", "charge"))

    async def test_a_patch_waits_for_a_late_branch(self):
        await self.deploy("a b !")
        with quiet_for(PATIENCE_S):
            self.assertIsNone(await self.deploy(self.beside("b", "a +new")))
        self.assertEqual(self.effects, ["a", "b", "+new"])

    async def test_a_held_handler_has_no_effect(self):
        def stubborn(ctx):
            calls = [
                lambda: ctx.spawn("child", "other"),
                lambda: ctx.step("b", self.effect("b")),
                lambda: ctx.submit("other"),
                lambda: ctx.request("other"),
                lambda: ctx.defer("undo", "other"),
                lambda: ctx.progress("busy"),
                lambda: ctx.emit("text"),
                lambda: ctx.client.cancel("other@1"),
            ]
            for call in calls:
                with suppress(Held):
                    call()
                    self.effects.append(call)

        self.ctx = TestContext(client=mock.Mock())
        await self.deploy("a !")
        self.assertEqual(await self.deploy(stubborn), skipping("child", "a"))
        self.assertEqual((self.effects, self.ctx.submitted, len(self.ctx.steps)), (["a"], [], 1))

    async def test_a_new_call_waits_for_a_slow_branch(self):
        async def late(ctx):
            await asyncio.sleep(0.05)
            await self.script("a b")(ctx)

        async def handler(ctx):
            branch = asyncio.create_task(late(ctx))
            await self.script("crashed")(ctx)
            await branch

        await self.deploy("a b !")
        with quiet_for(PATIENCE_S):
            self.assertIsNone(await self.deploy(handler))
        self.assertEqual(self.effects, ["a", "b", "crashed"])

    async def test_a_new_call_waits_for_other_threads(self):
        def handler(ctx):
            with ThreadPoolExecutor(2) as pool:
                list(pool.map(lambda name: ctx.step(name, self.effect(name)), ["crashed", "a", "b"]))

        await self.deploy("a b !")
        with quiet_for(PATIENCE_S):
            self.assertIsNone(await self.deploy(handler))
        self.assertEqual(self.effects, ["a", "b", "crashed"])

    async def test_a_new_call_waits_for_the_patch_of_another_thread(self):
        is_patch_open, has_outwaited, is_patch_closed, still_waits, has_replayed = (threading.Event() for _ in range(5))
        polls = itertools.count()
        local = threading.local()

        async def pause(duration_s):
            """Keeps the patch open for longer than the new call would wait without it. No other time passes."""
            if local.is_patching:
                is_patch_open.set()
                self.assertTrue(has_outwaited.wait(PATIENCE_S))
            elif has_outwaited.is_set():
                still_waits.set()
                self.assertTrue(has_replayed.wait(PATIENCE_S))
            else:
                self.assertTrue(is_patch_open.wait(PATIENCE_S))
                if next(polls) * duration_s > 1:
                    has_outwaited.set()
                    self.assertTrue(is_patch_closed.wait(PATIENCE_S))

        def handler(ctx):
            def new():
                local.is_patching = False
                try:
                    ctx.step("new", self.effect("new"))
                finally:
                    has_outwaited.set()
                    still_waits.set()

            def patched():
                local.is_patching = True
                ctx.patched("p")
                is_patch_closed.set()
                self.assertTrue(still_waits.wait(PATIENCE_S))
                ctx.sleep("a", 0)

            with ThreadPoolExecutor(2) as pool:
                pool.submit(new)
                pool.submit(patched).add_done_callback(lambda _: has_replayed.set())

        await self.deploy(lambda ctx: ctx.sleep("a", 0))
        with mock.patch("danube_tasks._steps.gate.pause", pause):
            self.assertIsNone(await self.deploy(handler))
        self.assertEqual(self.effects, ["new"])

    async def test_a_spawn_that_records_nothing_does_not_hold(self):
        def handler(ctx):
            ctx.spawn_many("none", "other", [])
            with suppress(InvalidPayload):
                ctx.spawn("bad", Queue[int, None]("other"), "text")
            ctx.sleep("nap", 1)

        self.assertIsNone(await self.deploy(handler))

    async def test_a_worker_warns_and_goes_on(self):
        await self.deploy("charge ?go", worker)
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.assertIsNone(await self.deploy("pay ?go", worker))
        self.assertIn(skipping("pay", "charge"), logs.output[0])
        self.assertEqual([entry.name for entry in self.ctx.steps], ["charge", "pay"])

    async def test_a_task_changes_its_decorator_in_both_directions(self):
        handler = self.together("a ?go b ?go c", "d ?other")
        with self.assertNoLogs("danube_tasks", "WARNING"):
            for decorator in (worker, workflow, worker):
                self.assertIsNone(await self.deploy(handler, decorator))
                self.ctx.signal("go")
        self.assertEqual(self.effects, ["a", "d", "b", "c"])


@dataclass
class Order:
    items: object


class Fingerprints(unittest.TestCase):
    def test_the_stored_form(self):
        self.assertEqual(fingerprint_of(["ann", {"b": 1, "a": None}], target="pay"), "ef7ef3daa3a59ef4@9350872d:97092015e4f6")

    def test_the_order_of_sets_and_keys_does_not_count(self):
        self.assertEqual(fingerprint_of([Order({0, 8}), {1: 1, "a": 2}]), fingerprint_of([Order({8, 0}), {"a": 2, 1: 1}]))
        self.assertNotEqual(fingerprint_of([{1: 1, "a": Order(1)}]), fingerprint_of([{1: 1, "a": Order(2)}]))

    def test_what_cannot_be_encoded_is_left_out_and_untouched(self):
        items = iter([1])
        self.assertEqual(fingerprint_of([items, object()]), "")
        self.assertEqual(fingerprint_of([object(), Order(items)]), fingerprint_of([Order(None)]))
        self.assertEqual(list(items), [1])
