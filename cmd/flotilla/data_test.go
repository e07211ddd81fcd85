package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/client"
)

// endless is standard input without end.
type endless struct{}

func (endless) Read(p []byte) (int, error) { return len(p), nil }

// lateInput is standard input that arrives after a while.
type lateInput struct {
	io.Reader
	after time.Duration
}

func (l *lateInput) Read(p []byte) (int, error) {
	time.Sleep(l.after)
	l.after = 0
	return l.Reader.Read(p)
}

// A value from standard input may arrive after --timeout. It must not exceed the limit of a
// value, and an interrupt ends the wait.
func TestPutFromStandardInput(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		s := newKVStub(t, grpc.MaxRecvMsgSize(2*client.ValueBytesMax))
		put := func(ctx context.Context, timeout string, in io.Reader) (code int, complaint string) {
			var out, err strings.Builder
			code = runIn(ctx, t, []string{"put", "--server", s.addr, "--timeout", timeout, "k", "-"}, in, &out, &err)
			return code, err.String()
		}
		if code, complaint := put(t.Context(), "300ms", &lateInput{strings.NewReader("text\n"), 400 * time.Millisecond}); code != exitOK {
			t.Errorf("late input ends with %d: %s", code, complaint)
		}
		s.mu.Lock()
		if value := string(s.items["k"].GetValue()); value != "text\n" {
			t.Errorf("%q was written", value)
		}
		s.mu.Unlock()
		if code, complaint := put(t.Context(), "10s", endless{}); code != exitUsage || !strings.Contains(complaint, fmt.Sprint(client.StringBytesMax)) {
			t.Errorf("input without end ends with %d: %s", code, complaint)
		}
		if code, complaint := put(t.Context(), "10s", io.LimitReader(endless{}, client.ValueBytesMax)); code != exitOK {
			t.Errorf("the largest value ends with %d: %s", code, complaint)
		}
		ctx, interrupt := context.WithCancel(t.Context())
		interrupt()
		never, writer := io.Pipe()
		defer writer.Close()
		if code, _ := put(ctx, "10s", never); code == exitOK {
			t.Error("an interrupt writes something")
		}
	})
}

// A number is printed even if it is 0, and a value even if it is empty.
func TestTxnPrintsResults(t *testing.T) {
	s := newKVStub(t)
	code, out, notes := tool(t, "txn", "--server", s.addr, "put n 5", "incr n -5", "put e ", "get e", "get n")
	if want := "n ok\nn 0\ne ok\ne = \nn = 0\n"; code != exitOK || out != want {
		t.Errorf("exit %d, %s%s; want %s", code, out, notes, want)
	}
}

func TestTxnWithAnOperationThatFails(t *testing.T) {
	s := newKVStub(t)
	tool(t, "txn", "--server", s.addr, "put a 100", "put b 20.50")
	code, out, notes := tool(t, "txn", "--server", s.addr, "--all-or-nothing", "incr a -30", "incr b 30")
	if code != 1 || out != "" || !strings.Contains(notes, "nothing was changed") {
		t.Errorf("all or nothing: exit %d, %s%s", code, out, notes)
	}
	code, out, notes = tool(t, "txn", "--server", s.addr, "incr a -30", "incr b 30")
	if code != exitOK || !strings.HasPrefix(out, "a 70\n") || !strings.Contains(notes, "--all-or-nothing") {
		t.Errorf("exit %d, %s%s", code, out, notes)
	}
}

func TestHelpPromisesNoLeases(t *testing.T) {
	for _, command := range []string{"get", "check"} {
		_, out, _ := tool(t, command, "--help")
		for line := range strings.Lines(out) {
			if strings.Contains(line, "--lease") && !strings.Contains(line, "no effect") {
				t.Errorf("%s: %s", command, line)
			}
		}
	}
}

// A wrong version must not make the write unconditional.
func TestPutRefusesNegativeVersion(t *testing.T) {
	s := newKVStub(t)
	if code, _, notes := tool(t, "put", "--server", s.addr, "--if-version", "-7", "k", "v"); code != exitUsage || !strings.Contains(notes, "--if-version -7") {
		t.Errorf("exit %d, %s", code, notes)
	}
	if s.items["k"] != nil {
		t.Error("the key was written")
	}
}
