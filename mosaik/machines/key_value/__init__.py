"""The `KeyValue` machine, with its commands, queries and results."""

from mosaik.machines.key_value.machine import KeyValue as KeyValue
from mosaik.machines.key_value.requests import Acquire as Acquire
from mosaik.machines.key_value.requests import Claim as Claim
from mosaik.machines.key_value.requests import Condition as Condition
from mosaik.machines.key_value.requests import Delete as Delete
from mosaik.machines.key_value.requests import DeletePrefix as DeletePrefix
from mosaik.machines.key_value.requests import Get as Get
from mosaik.machines.key_value.requests import GetClaim as GetClaim
from mosaik.machines.key_value.requests import GetLock as GetLock
from mosaik.machines.key_value.requests import GetPage as GetPage
from mosaik.machines.key_value.requests import GetRevision as GetRevision
from mosaik.machines.key_value.requests import Grant as Grant
from mosaik.machines.key_value.requests import Holder as Holder
from mosaik.machines.key_value.requests import Item as Item
from mosaik.machines.key_value.requests import LeaseIsAlive as LeaseIsAlive
from mosaik.machines.key_value.requests import LockState as LockState
from mosaik.machines.key_value.requests import Page as Page
from mosaik.machines.key_value.requests import Put as Put
from mosaik.machines.key_value.requests import Renew as Renew
from mosaik.machines.key_value.requests import RevisionIs as RevisionIs
from mosaik.machines.key_value.requests import Revoke as Revoke
from mosaik.machines.key_value.requests import Transaction as Transaction
from mosaik.machines.key_value.requests import ValueIs as ValueIs
