package reach

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
)

func callForAMinute(t *testing.T, conn *Conn) {
	for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(100 * time.Millisecond) {
		if _, err := call(t, conn, 1 /* calls */); err == nil {
			t.Fatal("a call has succeeded without a node")
		}
	}
}

func TestAnOverloadedNodeGetsFewConnections(t *testing.T) {
	for _, closesConns := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			network := memnet.New()
			overloaded := listen(t, network, firstIP)
			if closesConns {
				go func() {
					for c, err := overloaded.Accept(); err == nil; c, err = overloaded.Accept() {
						c.Close()
					}
				}()
			}
			conn := connTo(t, network, firstIP, 0 /* lookUpTime */)
			callForAMinute(t, conn)
			if n := network.ConnectionCount(firstIP + ":7000"); n > 35 {
				t.Errorf("closes=%v: %d connections in a minute, want at most 35", closesConns, n)
			}
			overloaded.Close()
			fakeNode{ip: firstIP, cluster: "ours"}.serve(t, network)
			time.Sleep(pauseMax)
			if _, err := call(t, conn, 1 /* calls */); err != nil {
				t.Errorf("closes=%v: after the overload: %v", closesConns, err)
			}
		})
	}
}

func TestARestartedNodeIsFoundAtOnce(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		network := memnet.New()
		listen(t, network, firstIP).Close()
		conn := connTo(t, network, firstIP, 0 /* lookUpTime */)
		callForAMinute(t, conn)
		fakeNode{ip: firstIP, cluster: "ours"}.serve(t, network)
		if _, err := call(t, conn, 1 /* calls */); err != nil {
			t.Error(err)
		}
	})
}
