package main

import (
	"strconv"

	"golang.org/x/sys/unix"
)

// allowedCores returns the cores on which this process may run.
func allowedCores() (c cores, _ error) {
	var allowed unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil {
		return nil, err
	}
	for core := 0; len(c) < allowed.Count(); core++ {
		if allowed.IsSet(core) {
			c = append(c, strconv.Itoa(core))
		}
	}
	return c, nil
}
