"""The public names, and the cost of importing them."""

import inspect
import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

import mosaik
from mosaik import errors
from tests.golden.interface import public_names

HEAVY = (
    "alembic",
    "jwt",
    "rich",
    "sqlalchemy",
    "lmdb",
    "rocksdict",
    "google_crc32c",
    "obstore",
    "uvloop",
    "starlette",
    "uvicorn",
    "pytest",
    "hypothesis",
)
_PAGES = Path(__file__).parents[1].glob("docs/reference/api/*.md")
#: `mosaik`, and the modules that the API reference shows. No other module may define `__all__`.
PUBLIC = [
    "mosaik",
    *sorted(
        name
        for page in _PAGES
        for name in re.findall(r"::: (\S+)", page.read_text())
        if name.islower()
    ),
]


def loaded_after(program: str) -> set[str]:
    program += "\nimport sys; print(*sys.modules)"
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    return {module.partition(".")[0] for module in done.stdout.split()}


def test_every_exported_name_can_be_imported() -> None:
    for public in mosaik.__all__:
        assert getattr(mosaik, public) is not None
    assert set(mosaik.__all__) <= set(dir(mosaik))


def test_signatures_of_public_names_can_be_inspected() -> None:
    """Frameworks call `inspect.signature`, which evaluates the annotations that are not quoted."""
    unresolved = []
    for path, value in public_names().items():
        members = inspect.getmembers_static(value) if inspect.isclass(value) else []
        for name, member in [("", value), *members]:
            member = getattr(member, "fget", getattr(member, "__func__", member))
            is_public = not name.startswith("_") or name.endswith("__")
            if is_public and (inspect.isfunction(member) or inspect.isclass(member)):
                try:
                    inspect.get_annotations(member)
                except NameError as error:
                    unresolved.append(f"{path}.{name}: {error}")
    assert unresolved == []


def test_tree_of_errors_shows_each_class_under_its_base() -> None:
    classes = [each for each in vars(errors).values() if isinstance(each, type)]
    bases = {
        each.__name__: each.__bases__[0].__name__
        for each in classes
        if issubclass(each, errors.MosaikError)
    }
    assert set(bases) <= set(errors.__all__)
    drawn, path = {"MosaikError": "Exception"}, ["MosaikError"]
    for indent, name in re.findall(r"^(.*)── (\w+)", errors.__doc__ or "", re.MULTILINE):
        path[len(indent) // 4 + 1 :] = [name]
        drawn[name] = path[-2]
    assert drawn == bases


def test_unknown_name_raises_attribute_error() -> None:
    with pytest.raises(AttributeError, match="nonsense"):
        _ = mosaik.nonsense


def test_public_name_has_one_meaning() -> None:
    """A blocking handle has the name of the asynchronous one that it wraps."""
    meanings: dict[str, object] = {}
    for module in map(import_module, PUBLIC):
        for name in module.__all__:
            value = getattr(module, name)
            if module.__name__ != "mosaik.blocking":
                assert meanings.setdefault(name, value) is value, f"{module.__name__}.{name}"


@pytest.mark.slow
@pytest.mark.parametrize(
    "program",
    [
        "import mosaik",
        "import mosaik; [getattr(mosaik, name) for name in mosaik.__all__]",
        "import mosaik.cli",
    ],
)
def test_import_loads_no_optional_dependency(program: str) -> None:
    assert not loaded_after(program) & set(HEAVY)


@pytest.mark.slow
def test_cli_help_loads_few_modules() -> None:
    loaded = loaded_after("from mosaik.cli import main; main(['--help'])")
    assert not loaded & {"asyncio", "cryptography", *HEAVY}


def test_version_matches_the_package_metadata() -> None:
    from importlib.metadata import version

    assert mosaik.__version__ == version("mosaik-raft")


@pytest.mark.slow
def test_lazy_import_reports_the_error_of_an_old_dependency() -> None:
    program = "import msgspec.inspect as old; del old.FrozenDictType; from mosaik import Network"
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False
    )
    assert "FrozenDictType" in done.stderr.splitlines()[-1]
    assert "pip check" in done.stderr.splitlines()[-1]
