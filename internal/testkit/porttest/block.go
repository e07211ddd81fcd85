package porttest

import (
	"math/rand/v2"
	"net"
	"strconv"
	"testing"
)

// BlockPorts is the number of ports in a block. A node needs six: gRPC, gossip, Redis, HTTP, the port for Sentinel and
// Cluster clients, and etcd.
const BlockPorts = 7

// DevPorts is the number of ports in a block for flotilla dev, whose nodes lie ten ports apart.
const DevPorts = 39

// Blocks lie below the ports that systems hand out for ":0" and for outgoing connections.
const (
	blockFirst = 20_000
	blocks     = 1_500
	devFirst   = 16_000
	devBlocks  = 100
)

// Block returns the first of BlockPorts consecutive free ports. They belong to the test until it ends, even while
// nothing listens on them, so a server can restart there.
//
// The port after the block stays open in the meantime. It is the lock that keeps the tests of other processes away.
func Block(t testing.TB) int {
	t.Helper()
	return reserve(t, blockFirst, blocks, BlockPorts)
}

// DevBlock is like Block with DevPorts ports. The result is a --base-port for up to four nodes.
func DevBlock(t testing.TB) int {
	t.Helper()
	return reserve(t, devFirst, devBlocks, DevPorts)
}

func reserve(t testing.TB, firstPort, blocks, ports int) int {
	t.Helper()
	for _, i := range rand.Perm(blocks) {
		first := firstPort + i*(ports+1)
		lock, err := net.Listen("tcp", loopback(first+ports))
		if err != nil {
			continue
		}
		if areFree(first, ports) {
			t.Cleanup(func() { lock.Close() })
			return first
		}
		lock.Close()
	}
	t.Fatal("no block of ports is free")
	return 0
}

func areFree(first, ports int) bool {
	for port := first; port < first+ports; port++ {
		listener, err := net.Listen("tcp", loopback(port))
		if err != nil {
			return false
		}
		listener.Close()
	}
	return true
}

func loopback(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
