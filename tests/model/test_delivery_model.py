"""Random operations on the real core agree with the reference model (B200 to B369).

Run tools/check_random for more examples.
"""

from hypothesis import HealthCheck, settings

from tests.model.machine import DeliveryMachine

TestDelivery = DeliveryMachine.TestCase
TestDelivery.settings = settings(
    max_examples=30,
    stateful_step_count=40,
    suppress_health_check=list(HealthCheck),
)
