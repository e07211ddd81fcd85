package porttest

import (
	"math/rand/v2"
	"net"
	"strconv"
	"testing"
)

// BlockPorts is the number of ports in a block. A node uses the first six: gRPC, gossip, Redis, HTTP, the port for
// Sentinel and Cluster clients, and etcd.
const BlockPorts = 7

// DevPorts is the number of ports in a block for flotilla dev, whose nodes lie ten ports apart.
const DevPorts = 69

// Blocks lie below the ports that systems hand out for ":0" and for outgoing connections.
const (
	blockFirst    = 20_000
	blockCount    = 1_500
	devFirst      = 13_000
	devBlockCount = 100
)

// ReserveBlock returns the first of BlockPorts consecutive free ports. They belong to the test until it ends, even while
// nothing listens on them, so a server can restart there.
//
// The port after the block stays open in the meantime. It is the lock that keeps the tests of other processes away.
func ReserveBlock(t testing.TB) int {
	t.Helper()
	return reserve(t, blockFirst, blockCount, BlockPorts)
}

// ReserveDevBlock is like ReserveBlock with DevPorts ports. The result is a --base-port for up to seven nodes.
func ReserveDevBlock(t testing.TB) int {
	t.Helper()
	return reserve(t, devFirst, devBlockCount, DevPorts)
}

func reserve(t testing.TB, firstPort, blockCount, portCount int) int {
	t.Helper()
	for _, i := range rand.Perm(blockCount) {
		first := firstPort + i*(portCount+1)
		lock, err := net.Listen("tcp", loopback(first+portCount))
		if err != nil {
			continue
		}
		if areFree(first, portCount) {
			t.Cleanup(func() { lock.Close() })
			return first
		}
		lock.Close()
	}
	t.Fatal("no block of ports is free")
	return 0
}

func areFree(firstPort, portCount int) bool {
	for port := firstPort; port < firstPort+portCount; port++ {
		listener, err := net.Listen("tcp", loopback(port))
		if err != nil {
			return false
		}
		listener.Close()
	}
	return true
}

func loopback(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
