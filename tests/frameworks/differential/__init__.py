"""Generates scripts for agents, and runs each of them with and without `protect`.

The model must receive the same requests, the caller the same answer, and the tools the same arguments. The protected
run must also succeed with each effect recorded once. Only a failed tool without a contract may open an incident. If the
framework raises or gives up even without amends, as some do on a reused id, only the requests, the reads and the
exception are compared.

The shared suite runs 20 seeds for each framework. This command runs others:
`DIFFERENTIAL_SEEDS=20-219 make test-frameworks ARGS="strands -- -k with_and_without"`
"""
