package resp

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// TestCommandsAfterATransactionOnAllKeys checks that a pipelined command waits for an earlier EXEC that may use any
// key. Otherwise FLUSHDB could delete what the client writes after it.
func TestCommandsAfterATransactionOnAllKeys(t *testing.T) {
	s, m := startModel(t, 16, nil)
	c := dial(t, s.Addr().String())
	setArrived := make(chan struct{}, 1)
	m.mu.Lock()
	m.fail = func(q *flotillav1.Request) (*flotillav1.Response, error) {
		if q.GetOps()[0].GetRun() == nil {
			setArrived <- struct{}{}
			return nil, nil
		}
		select {
		case <-setArrived:
			t.Error("SET was sent before the transaction was answered")
		case <-time.After(50 * time.Millisecond):
			// A SET that does not wait would have arrived by now.
		}
		return nil, nil
	}
	m.mu.Unlock()
	c.send(array("MULTI") + array("FLUSHDB") + array("EXEC") + array("SET", "x", "1"))
	for _, want := range []string{"+OK\r\n", "+QUEUED\r\n", "*1\r\n+OK\r\n", "+OK\r\n"} {
		if got := c.reply(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
