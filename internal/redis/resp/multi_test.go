package resp

import (
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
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

// TestExecFailsIfAnAbsentKeyCannotBeChecked also checks that WATCH watches nothing if it fails in its second step.
func TestExecFailsIfAnAbsentKeyCannotBeChecked(t *testing.T) {
	s, m := startModel(t, 16, nil)
	c := dial(t, s.Addr().String())
	c.expect("+OK\r\n", "WATCH", "k")
	m.mu.Lock()
	m.fail = func(q *flotillav1.Request) (*flotillav1.Response, error) {
		if q.Txn == nil {
			return nil, nil
		}
		return &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: "down"}, nil
	}
	m.mu.Unlock()
	setInTransaction := func(wantReply string) {
		t.Helper()
		c.expect("+OK\r\n", "MULTI")
		c.expect("+QUEUED\r\n", "SET", "k", "v")
		c.expect(wantReply, "EXEC")
	}
	setInTransaction("-NOTAPPLIED down\r\n")
	c.expect(":0\r\n", "EXISTS", "k")
	c.expect("-NOTAPPLIED down\r\n", "WATCH", "k")
	setInTransaction("*1\r\n+OK\r\n")
}

// A leader tracks an absent key until it is checked, and has room for only so many.
func TestEachWatchOfAnAbsentKeyIsCheckedOnce(t *testing.T) {
	s, m := startModel(t, 16, nil)
	checkedKeys := make(chan string, 100)
	m.mu.Lock()
	m.fail = func(q *flotillav1.Request) (*flotillav1.Response, error) {
		for _, part := range q.GetTxn().GetParts() {
			if part.Check {
				checkedKeys <- string(part.Ops[0].GetGet().Key)
			}
		}
		return nil, nil
	}
	m.mu.Unlock()
	for _, ending := range []string{"MULTI EXEC", "UNWATCH", "MULTI DISCARD", "MULTI NOSUCH EXEC", "RESET", "QUIT"} {
		c := dial(t, s.Addr().String())
		c.expect("+OK\r\n", "WATCH", ending)
		for command := range strings.FieldsSeq(ending) {
			c.send(command + "\r\n")
		}
		select {
		case key := <-checkedKeys:
			if key != ending {
				t.Fatalf("after %s, the key %q was checked again", ending, key)
			}
		case <-time.After(wait.Deadline):
			t.Fatalf("after %s, the leader still tracks the key", ending)
		}
	}
}
