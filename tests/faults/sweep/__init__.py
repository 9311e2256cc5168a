"""Runs short, correct programs of real clients once for each of their requests and each fault.

A clean run gives the *positions*, such as the second Produce request of the producer. Each *case*
then injects one fault at one position, and compares what the client reported with the log.

    programs    the programs, for each client
    clients     starts their processes
    faults      which faults can hit which request
    injection   finds the position of a case, and injects its fault
    outcomes    judges a case
    known       the violations that are bugs of a client
    stage       the cluster, which runs a program and reads its records
    cases       runs all cases of a program
    forgotten   a second check: producers continue after the brokers have forgotten them
"""
