"""The `task` decorator, for functions that the leader runs after a command has committed.

A task's call is encoded like a command's, under a name with `TASK_PREFIX`, and is part of the same schema. So
a new task or argument comes into force as an addition, and enqueued calls survive changes of the code as
timers do.
"""

import inspect
import os
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial, update_wrapper
from math import ceil, inf
from typing import (
    Any,
    Concatenate,
    Final,
    Generic,
    NamedTuple,
    ParamSpec,
    Protocol,
    TypeVar,
    overload,
)

from mosaik._util.annotations import signature_of
from mosaik._util.validation import Seconds, check_key, seconds
from mosaik.errors import ConfigError
from mosaik.machines.machine.declarations.annotations import scope_of_function
from mosaik.machines.machine.declarations.methods import Method
from mosaik.machines.machine.declarations.running import active_runner
from mosaik.machines.machine.declarations.schedule import MAX_DELAY, retry_delay_ms
from mosaik.machines.machine.declarations.unused_calls import dropped_results
from mosaik.machines.machine.tasks.cron import Cron, check_cron
from mosaik.machines.machine.tasks.lifecycle import Cancel, Enqueue, new_id
from mosaik.machines.machine.tasks.retry import Retry
from mosaik.primitives.call_names import TASK_PREFIX
from mosaik.primitives.entry import InternalCommand
from mosaik.state_machine.protocol.calls import Command

P = ParamSpec("P")
R = TypeVar("R", bound=Command[Any] | Awaitable[Command[Any] | None] | None)

_ATTEMPTS: Final = 10
_MAX_CONCURRENCY: Final = 1000
#: A container may see all the cores of its host, but not have the memory for so many processes.
_MAX_DEFAULT_PROCESSES: Final = 4
_MAX_NAME: Final = 100

_modules_with_periodic_tasks: Final[set[str]] = set()


class TaskOptions(NamedTuple):
    """The arguments of the `task` decorator. They are not logged, so those in the leader's code apply."""

    attempts: int | None
    timeout: float
    backoff_ms: int
    concurrency: int
    #: The milliseconds of `every`, the calendar schedule, or 0.
    period: int | Cron
    on_failure: Callable[..., Command[Any]] | None
    process: bool

    def retry_ms(self, failures: int, error: BaseException, *, is_periodic: bool) -> int | None:
        """Return the milliseconds until a task's next attempt, or None if its attempts are used up."""
        if failures >= (self.attempts or (inf if is_periodic else _ATTEMPTS)):
            return None
        if isinstance(error, Retry):
            return _milliseconds(error.after)
        return retry_delay_ms(failures, self.backoff_ms)


class TaskMethod(Method):
    """A task's function. Its first parameter is the `TaskRun`, where a command has `self`."""

    def __init__(self, function: Any, name: str | None, options: TaskOptions) -> None:
        _require_task_function(function, is_periodic=bool(options.period))
        if options.on_failure is not None:
            _require_failure_handler(function, options.on_failure)
        name = function.__name__ if name is None else name
        if type(name) is not str or not name.isidentifier() or len(name) > _MAX_NAME:
            raise ConfigError(f"a task's name must be that of a function, not {name!r:.120}")
        super().__init__(function, InternalCommand, TASK_PREFIX + name, 1)
        self.task_name: Final = name
        self.options: Final = options
        self.is_async: Final = inspect.iscoroutinefunction(function)
        self.result = None
        if options.period:
            _modules_with_periodic_tasks.add(function.__module__)

    @property
    def is_listed(self) -> bool:
        return hasattr(self, "call")

    def declare_for(self, machine: type) -> None:
        """Create the struct class that holds this task's arguments, unless it exists.

        This waits until `machine` lists the task in ``tasks=``, when the annotations can be resolved.
        """
        if not self.is_listed:
            self.owner = scope_of_function(inspect.unwrap(self.function), machine)
            parameters = self._declare_arguments(f"task {self.task_name}")
            self.call = self._define_call(self.task_name, parameters)


def _require_task_function(function: Any, *, is_periodic: bool) -> None:
    if not inspect.isfunction(function):
        raise ConfigError(f"@task decorates a function, not {function!r}; pass options by keyword")
    name = function.__name__
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise ConfigError(f"task {name} is a generator; return one command or None instead")
    parameters = [*signature_of(function).parameters.values()]
    if parameters and parameters[0].name == "self":
        raise ConfigError(
            f"task {name} is a method, but it runs outside the machine. Define it above the class, "
            f"as `def {name}(run: TaskRun, ...)`, and add tasks=[{name}] to the class statement"
        )
    if not any(it.name == "run" or "TaskRun" in str(it.annotation) for it in parameters[:1]):
        raise ConfigError(f"task {name} must take `run: TaskRun` as its first argument")
    if is_periodic and any(each.default is each.empty for each in parameters[1:]):
        raise ConfigError(f"task {name} is periodic, so give its arguments defaults")


def _require_failure_handler(function: Any, on_failure: Any) -> None:
    parameters = [*signature_of(function).parameters.values()][1:]
    by_name = {it.name: None for it in parameters if it.kind is it.KEYWORD_ONLY}
    names = ", ".join(["error", *(it.name for it in parameters)])
    refusal = ConfigError(
        f"on_failure of task {function.__name__} must be a plain function of the error and the task's "
        f"arguments that returns a command, as in `lambda {names}: Shop.failed(...)`"
    )
    if inspect.iscoroutinefunction(on_failure):
        raise refusal
    try:
        signature_of(on_failure).bind("", *parameters[len(by_name) :], **by_name)
    except TypeError, ValueError:
        raise refusal from None


class TaskRequest[**P]:
    """A task together with the delay, key and queue for its `enqueue` method. `Task.using` returns it."""

    def __init__(
        self,
        method: TaskMethod,
        after_ms: int = 0,
        key: str | None = None,
        queue: str | None = None,
    ) -> None:
        self._method = method
        self._after_ms = after_ms
        self._key = key
        self._queue = queue

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """From a command, enqueue a call of this task. If the command then raises, the task is not enqueued.

        The arguments are the function's own, without the leading `TaskRun`. They are encoded at
        once, and may take 1 MiB. The command fails if pending and failed tasks would exceed 128
        MiB, at about 400 bytes each besides their arguments.

        Returns:
            The task's id; see `TaskRun`.

        Raises:
            ConfigError: No command is running, or its machine does not list the task.
            CodecError: An argument is not of its type.
            AdditionNotInForce: Some member's code lacks the task.
        """
        method, runner = self._method, self._runner("enqueue")
        transaction = runner.current.transaction
        context = transaction.context
        call = runner.encode_deferred(method.call(*args, **kwargs), context.version, "enqueue")
        due_ms = context.time_ms + self._after_ms
        request = Enqueue(new_id(), method.task_name, call, due_ms, self._key, self._queue)
        transaction.tasks.append(request)
        return request.id

    def _runner(self, verb: str) -> Any:
        """Return the `Runner` of the machine whose command is running on this thread.

        Raise `ConfigError` if no command is running, or if the machine does not list this task.
        """
        runner, name = active_runner(), self._method.function.__name__
        if runner is None or runner.current.transaction.access.is_query:
            raise ConfigError(
                f"{name}.{verb}() works only in a command, on its own thread. Call it in a @command "
                "method, and pass that to execute() or return it from a task. In a test, run the "
                "command through mosaik.testing.MachineHarness, and not on an instance"
            )
        runner.current.transaction.access.check()
        if self._method.task_name not in runner.definition.tasks or not hasattr(
            self._method, "call"
        ):
            raise ConfigError(
                f"the machine does not list the task {name}; add tasks=[{name}] to its class statement"
            )
        return runner


class Task(TaskRequest[P], Generic[P, R]):
    """A function that `task` has decorated. Calling it calls the function, as a unit test may."""

    def __init__(self, method: TaskMethod) -> None:
        super().__init__(method)
        update_wrapper(self, method.function, updated=())

    def __call__(self, run: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
        function: Callable[..., R] = self._method.function
        if active_runner() is not None:
            raise ConfigError(
                f"a machine cannot call a task; write {function.__name__}.enqueue(...)"
            )
        return function(run, *args, **kwargs)

    def using(
        self, *, after: Seconds = 0.0, key: str | None = None, queue: str | None = None
    ) -> TaskRequest[P]:
        """Return the task with options for `enqueue`.

        A task that waits for an earlier task of its key also waits through that task's retries. To avoid
        that, call `cancel` before `enqueue`. A failed task leaves its queue, and ``mosaik task retry``
        puts it at the end.

        Args:
            after: The delay in seconds of log time, up to 1e10. Zero or less means none.
            key: A name of up to 1,024 characters, for `cancel`. The new task replaces an earlier
                task of this function with the same key, if the earlier task has not started, has
                failed, or fails later. If the earlier task has started, the new one waits for its end.
            queue: A name of up to 1,024 characters. The tasks of a queue, whatever their functions,
                run one at a time in the order of enqueueing. A delay or a retry holds up the later
                tasks in the queue.

        Raises:
            ConfigError: An option is invalid.
        """
        delay = seconds("after", after, least=-MAX_DELAY, most=MAX_DELAY)
        key = None if key is None else check_key(key)
        queue = None if queue is None else check_key(queue, "queue")
        return TaskRequest(self._method, max(0, _milliseconds(delay)), key, queue)

    def cancel(self, key: str) -> None:
        """From a command, cancel this function's tasks that have `key`, including failed tasks.

        A running task is asked to stop, and is not retried. If it returns a command all the same,
        that command is applied. For the same reason, a task is not cancelled if its function has
        returned and only the returned command has failed.

        Raises:
            ConfigError: No command is running, or its machine does not list the task.
        """
        transaction = self._runner("cancel").current.transaction
        transaction.tasks.append(Cancel(self._method.task_name, check_key(key)))

    def __repr__(self) -> str:
        return f"<task {self._method.task_name}>"


def methods_of(tasks: Any, where: str) -> dict[str, TaskMethod]:
    """Return the functions in the ``tasks`` of a class statement by name, or raise `ConfigError`."""
    if not hasattr(tasks, "__iter__"):
        raise ConfigError(f"{where}: tasks must be a list, as in tasks=[charge], not {tasks!r}")
    methods: dict[str, TaskMethod] = {}
    for each in tasks:
        if not isinstance(each, Task):
            raise ConfigError(f"{where}: {each!r} is no task; make @task its outermost decorator")
        method = each._method  # pyright: ignore[reportPrivateUsage]
        if methods.setdefault(method.task_name, method) is not method:
            raise ConfigError(
                f"{where}: two tasks are named {method.task_name!r}; give one of them another name="
            )
    return methods


def require_listed_tasks(machine: type) -> None:
    """Raise `ConfigError` for a periodic task that no machine lists, and that would never run.

    The search covers the machine's module. A task of another module counts if it names this machine, because
    it may otherwise belong to a machine that has not been imported yet.
    """
    for module in {machine.__module__, *_modules_with_periodic_tasks}:
        for each in [*getattr(sys.modules.get(module), "__dict__", {}).values()]:
            # `isinstance` would evaluate a lazy proxy, such as Django's settings.
            if Task not in type(each).__mro__ or each._method.is_listed:
                continue
            function = inspect.unwrap(each._method.function)
            is_own = module == machine.__module__ or machine.__name__ in function.__code__.co_names
            if each._method.options.period and is_own:
                raise ConfigError(
                    f"the periodic task {function.__name__} would never run, because no machine lists "
                    f"it. Add it to tasks=[...] in the class statement of {machine.__name__}, or delete it"
                )


def require_no_dropped_call(task: TaskMethod) -> None:
    """Raise `ConfigError` if a statement of a task's function only builds a command or query."""
    function = inspect.unwrap(task.function)
    code, names = function.__code__, dict(function.__globals__)
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # The variable has no value yet.
            names[name] = cell.cell_contents
    for name, attribute, line in dropped_results(code):
        is_class = issubclass(type(cls := names.get(name)), type)
        if is_class and Method in type(inspect.getattr_static(cls, attribute, None)).__mro__:
            raise ConfigError(
                f"{code.co_filename}:{line}: the task {function.__name__} builds {name}.{attribute}(...), "
                "but never runs it. Return the command, or pass the call to run.group.execute() or query()"
            )


def inherited_tasks(listed: dict[type, dict[str, TaskMethod]]) -> dict[str, TaskMethod]:
    """Merge the tasks that a class and its bases list. Only a subclass may replace a task of its base."""
    owners: dict[str, type] = {}
    for cls, methods in listed.items():
        for name, method in methods.items():
            owner = owners.setdefault(name, cls)
            if listed[owner][name] is not method and not issubclass(owner, cls):
                raise ConfigError(
                    f"{owner.__name__} and {cls.__name__} have different tasks named {name!r}; give "
                    "one of them another name="
                )
    return {name: listed[owner][name] for name, owner in owners.items()}


class _TaskDecorator(Protocol):
    def __call__[**P, R: Command[Any] | Awaitable[Command[Any] | None] | None](
        self, function: Callable[Concatenate[Any, P], R], /
    ) -> Task[P, R]: ...


@overload
def task[**P, R: Command[Any] | Awaitable[Command[Any] | None] | None](
    function: Callable[Concatenate[Any, P], R], /
) -> Task[P, R]: ...
@overload
def task(
    *,
    name: str | None = None,
    attempts: int | None = None,
    timeout: Seconds = 60.0,
    backoff: Seconds = 1.0,
    concurrency: int | None = None,
    every: Seconds | None = None,
    cron: str | None = None,
    timezone: str | None = None,
    on_failure: Callable[..., Command[Any]] | None = None,
    process: bool = False,
) -> _TaskDecorator: ...
def task(
    function: Any = None,
    /,
    *,
    name: str | None = None,
    attempts: int | None = None,
    timeout: Seconds = 60.0,
    backoff: Seconds = 1.0,
    concurrency: int | None = None,
    every: Seconds | None = None,
    cron: str | None = None,
    timezone: str | None = None,
    on_failure: Callable[..., Command[Any]] | None = None,
    process: bool = False,
) -> Any:
    """Declare a function that a command enqueues, and that the leader runs after the commit.

    The function takes a `TaskRun`, and then annotated arguments as a command does. List it in the class
    statement: ``class Shop(Machine, name="shop", tasks=[charge])``. An ``async def`` runs on the group's
    event loop, and a plain function on a thread.

    A task runs at least once, and two runs of it can overlap. The function may return a command,
    which is applied exactly once. If the function raises, the task is retried. After its last
    attempt, or at once if the function raises `Rejected`, the task is kept as failed until an
    operator retries or cancels it.

    A thread may have served earlier runs, but keeps none of their context variables or `threading.local`
    values. A daily ``cron`` job runs exactly once also on the days when the clocks change.

    A run that needs an unfinished upgrade is repeated after a delay that doubles from 1 s to 5 minutes,
    or once the new schema is in force. After 300 such runs, they count like any other. A task that has
    lost its leader twice in a row waits 5 s and then runs alone, and other tasks wait up to 20 s for it.

    Args:
        function: The function, when the decorator is used without arguments.
        name: The task's name in the log. By default it is the function's. Pass the old name when you
            rename a function that has pending tasks.
        attempts: How many runs may raise or time out. A change of leader uses up none, and neither does
            a call that needs an unfinished upgrade. By default it is 10, and a periodic task is retried
            until its next period.
        timeout: The seconds after which a run is cancelled, and counts as failed.
        backoff: The seconds before the first retry. The delay doubles, up to 5 minutes or this value.
            Jitter adds up to a quarter. A run can choose its delay with `Retry`.
        concurrency: How many of these tasks may run at once, up to 1,000. By default it is 20, and 1 for a
            periodic task.
        every: The period in seconds, for a task that needs no `Task.enqueue`. It first runs one period after
            it was deployed, skips the periods that it has missed, and goes on after a failure.
        cron: A calendar schedule in place of ``every``, with the five fields and the rules of Debian's cron,
            such as ``"0 3 * * *"``. One run makes up for those that were missed.
        timezone: The IANA name of the zone for ``cron``. By default it is UTC.
        on_failure: A function that gets the last error as "Class: text" and then the task's
            arguments, and returns a command. The log entry that fails the task applies that
            command, and ends the task. If the command fails, the task is kept as failed, and a
            retry repeats only ``on_failure``. The function is not called for a task that has
            returned or was cancelled.
        process: Whether the function runs in a child process, which imports the machine's module.
            Use it for a function that computes, or may hang or crash. A timeout or a cancellation
            kills the process. ``concurrency`` limits the processes. It then defaults to one less
            than the cores, from 1 to 4.

    Raises:
        ConfigError: An option or the function's signature is invalid.
    """
    if type(process) is not bool:
        raise ConfigError(f"process must be True or False, not {process!r}")
    if concurrency is None:
        concurrency = _default_concurrency(process=process) if every is None and cron is None else 1
    if attempts is not None and (type(attempts) is not int or attempts < 1):
        raise ConfigError(f"attempts must be an integer from 1, not {attempts!r}")
    if type(concurrency) is not int or not 1 <= concurrency <= _MAX_CONCURRENCY:
        raise ConfigError(
            f"concurrency must be an integer from 1 to {_MAX_CONCURRENCY}, not {concurrency!r}"
        )
    duration = partial(seconds, least=0.001, most=MAX_DELAY)
    every_ms = 0 if every is None else _milliseconds(duration("every", every))
    period = _calendar(cron, timezone, every_ms) or every_ms
    backoff_ms = _milliseconds(duration("backoff", backoff, least=0))
    options = TaskOptions(
        attempts, duration("timeout", timeout), backoff_ms, concurrency, period, on_failure, process
    )

    def decorate(function: Any) -> Any:
        return Task[Any, Any](TaskMethod(function, name, options))

    return decorate if function is None else decorate(function)


def _calendar(cron: str | None, timezone: str | None, every_ms: int) -> Cron | None:
    if cron is None:
        if timezone is not None:
            raise ConfigError("timezone applies only to cron; pass cron= too, or remove it")
        return None
    if every_ms:
        raise ConfigError("a task has one schedule; pass either every or cron")
    return check_cron(cron, "UTC" if timezone is None else timezone)


def _default_concurrency(*, process: bool) -> int:
    spare_cores = max(1, (os.cpu_count() or 1) - 1)
    return min(spare_cores, _MAX_DEFAULT_PROCESSES) if process else 20


def _milliseconds(duration: float) -> int:
    return ceil(round(duration * 1000, 3))
