"""Standings for tests that play the control plane of a broker."""

from kbroker.controller.pure.lifecycle import BrokerLifecycle, BrokerStage


def serving(broker_epoch):
    return BrokerLifecycle(BrokerStage.SERVING, broker_epoch, refusal=None)


def fenced(reason):
    return BrokerLifecycle(refusal=reason)
