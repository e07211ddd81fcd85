package main

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
)

// serversPerCoreMax is the most servers that are pinned to one core. More would spend too much of it on being idle.
const serversPerCoreMax = 6

// cores lists the numbers of processor cores.
type cores []string

// divide gives a quarter of the cores to the clients, and the rest to the servers. If that is too few for the servers,
// both get all cores.
func (c cores) divide(servers int) (ofClients, ofServers cores) {
	clientCount := max(1, len(c)/4)
	if servers > serversPerCoreMax*(len(c)-clientCount) {
		return c, c
	}
	return c[:clientCount], c[clientCount:]
}

// assign confines this process to the cores of the clients. It returns the beginning of a command line that runs a
// program on those of the servers. It does nothing if c is empty.
func (c cores) assign(servers int) (prefix []string, _ error) {
	if len(c) == 0 {
		return nil, nil
	}
	ofClients, ofServers := c.divide(servers)
	pin := exec.Command("taskset", "--all-tasks", "--pid", "--cpu-list", strings.Join(ofClients, ","), strconv.Itoa(os.Getpid()))
	if out, err := pin.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("taskset: %w: %s", err, out)
	}
	runtime.GOMAXPROCS(len(ofClients))
	return []string{"taskset", "--cpu-list", strings.Join(ofServers, ",")}, nil
}
