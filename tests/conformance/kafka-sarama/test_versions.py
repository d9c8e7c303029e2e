"""Starts the nodes for main.go."""

import os
import subprocess
import unittest

from brokers import Brokers
from nodes import TIMEOUT


class Sarama(unittest.TestCase):
    def test_each_version_from_2_1_to_3_6_manages_produces_and_consumes(self):
        brokers = Brokers(self)
        subprocess.run([os.environ["WORK"] + "/sarama", brokers.servers], check=True, timeout=10 * TIMEOUT)


unittest.main()
