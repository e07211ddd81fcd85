package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// servers are the processes of one system.
type servers []*processes.Process

// start starts a server, which is stopped together with the system.
func (s *system) start(program string, args ...string) {
	s.servers = append(s.servers, processes.Launch(&s.harness, program, filepath.Base(program), args...))
}

// startSelf starts this program with a sub-command.
func (s *system) startSelf(args ...string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	s.start(self, args...)
	return nil
}

// retry calls the function attempt until it succeeds, the harness's deadline has passed, or ctx
// ends.
func retry(ctx context.Context, description string, attempt func(ctx context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, wait.Deadline)
	defer cancel()
	return wait.Poll(wait.Deadline, func() error {
		err := attempt(ctx)
		if err == nil {
			return nil
		}
		if err = fmt.Errorf("%s: %w", description, err); ctx.Err() != nil {
			return wait.Permanent(err)
		}
		return err
	})
}

// addresses returns n free addresses on loopback. n must not exceed porttest.BlockPorts.
func (s *system) addresses(n int) (addrs []string) {
	firstPort := porttest.ReserveBlock(&s.harness)
	for i := range n {
		addrs = append(addrs, net.JoinHostPort("127.0.0.1", strconv.Itoa(firstPort+i)))
	}
	return addrs
}

// splitAddr returns the host and port of an address.
func splitAddr(address string) (host string, port int) {
	host, text, _ := net.SplitHostPort(address)
	port, _ = strconv.Atoi(text)
	return host, port
}
