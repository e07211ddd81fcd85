package main

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
)

func TestDevNamesTheFlagForATakenPort(t *testing.T) {
	const etcdOffset = 5
	base := porttest.ReserveBlock(t)
	addrOf := func(offset int) string { return fmt.Sprint("127.0.0.1:", base+offset) }
	for offset, flag := range map[int]string{0: "--base-port", 1: "--base-port", 2: "--base-port", etcdOffset: "--etcd-listen"} {
		listener, err := net.Listen("tcp", addrOf(offset))
		if err != nil {
			t.Fatal(err)
		}
		code, _, stderr := runCommand(t, "dev", "--nodes", "1", "--base-port", fmt.Sprint(base), "--etcd-listen", addrOf(etcdOffset))
		listener.Close()
		if code != exitFailed || !strings.Contains(stderr, flag) {
			t.Errorf("with %s taken: exit %d, %s; want advice to use %s", addrOf(offset), code, stderr, flag)
		}
	}
}
