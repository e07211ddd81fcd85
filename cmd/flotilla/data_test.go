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
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/node"
)

// endlessInput is an input that never ends.
type endlessInput struct{}

func (endlessInput) Read(p []byte) (int, error) { return len(p), nil }

// lateInput is an input that arrives after a delay.
type lateInput struct {
	io.Reader
	delay time.Duration
}

func (l *lateInput) Read(p []byte) (int, error) {
	time.Sleep(l.delay)
	l.delay = 0
	return l.Reader.Read(p)
}

// TestPutFromStandardInput checks that the value may arrive after --timeout, that its size is limited, and that an
// interrupt ends the wait.
func TestPutFromStandardInput(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		s := newKVStub(t, grpc.MaxRecvMsgSize(2*client.ValueBytesMax))
		put := func(ctx context.Context, timeout string, in io.Reader) (code int, stderrText string) {
			var out, err strings.Builder
			code = runWithIO(ctx, t, []string{"put", "--server", s.addr, "--timeout", timeout, "k", "-"}, in, &out, &err)
			return code, err.String()
		}
		if code, stderrText := put(t.Context(), "300ms", &lateInput{strings.NewReader("text\n"), 400 * time.Millisecond}); code != exitOK {
			t.Errorf("late input: got exit %d, %s; want success", code, stderrText)
		}
		s.mu.Lock()
		if value := string(s.items["k"].GetValue()); value != "text\n" {
			t.Errorf("got the value %q, want the input", value)
		}
		s.mu.Unlock()
		if code, stderrText := put(t.Context(), "10s", endlessInput{}); code != exitUsage || !strings.Contains(stderrText, fmt.Sprint(client.StringBytesMax)) {
			t.Errorf("endless input: got exit %d, %s; want a usage error that names the limit", code, stderrText)
		}
		if code, stderrText := put(t.Context(), "10s", io.LimitReader(endlessInput{}, client.ValueBytesMax)); code != exitOK {
			t.Errorf("the largest value: got exit %d, %s; want success", code, stderrText)
		}
		ctx, interrupt := context.WithCancel(t.Context())
		interrupt()
		silentInput, writer := io.Pipe()
		defer writer.Close()
		if code, _ := put(ctx, "10s", silentInput); code == exitOK {
			t.Error("put succeeded after an interrupt, want an error")
		}
	})
}

// TestTxnPrintsResults checks that a number is printed even if it is 0, and a value even if it is empty.
func TestTxnPrintsResults(t *testing.T) {
	s := newKVStub(t)
	code, out, stderr := runCommand(t, "txn", "--server", s.addr, "put n 5", "incr n -5", "put e ", "get e", "get n")
	if want := "n ok\nn 0\ne ok\ne = \nn = 0\n"; code != exitOK || out != want {
		t.Errorf("exit %d, %s%s; want %s", code, out, stderr, want)
	}
}

func TestATxnIsUndoneOnANode(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Adjust = func(i int, o *node.Options) { o.EtcdListen = c.Etcd(i) }
		c.Bootstrap(1, smallShape)
		c.mustRun("put a 100", "put b 20.50", "etcd create team")
		for _, want := range []struct {
			flags []string
			code  int
			text  string
		}{
			{nil, exitFailed, "nothing was changed"},
			{[]string{"--independently", "--all-or-nothing"}, exitUsage, "independently"},
			{[]string{"--independently"}, exitOK, "a 70\n"},
			{[]string{"--all-or-nothing=false"}, exitOK, "a 40\n"},
			{[]string{"--if", "a absent", "--else", "incr a"}, exitFailed, "the operations in --else have run"},
			{[]string{"--if", "a absent", "--else", "put etcd:{team} v"}, exitFailed, "holds a virtual etcd"},
		} {
			var out strings.Builder
			args := append([]string{"txn", "--server=" + c.GRPC(0), "incr a -30", "incr b 30"}, want.flags...)
			code := execute(t.Context(), rootCommandOf(&cli.Globals{Cluster: admin.Client{Dial: c.dial}}), args, nil, &out, &out)
			if code != want.code || !strings.Contains(out.String(), want.text) || strings.Contains(out.String(), "warning") {
				t.Errorf("with %q: exit %d, %s; want %d and %q", want.flags, code, &out, want.code, want.text)
			}
		}
	})
}

// The stub is below feature level 9.
func TestTxnWithAnOperationThatFails(t *testing.T) {
	s := newKVStub(t)
	runCommand(t, "txn", "--server", s.addr, "put a 100", "put b 20.50")
	code, out, stderr := runCommand(t, "txn", "--server", s.addr, "--all-or-nothing", "incr a -30", "incr b 30")
	if code != 1 || out != "" || !strings.Contains(stderr, "nothing was changed") {
		t.Errorf("all or nothing: exit %d, %s%s; want a failure that changes nothing", code, out, stderr)
	}
	code, out, stderr = runCommand(t, "txn", "--server", s.addr, "incr a -30", "incr b 30")
	if code != exitOK || !strings.HasPrefix(out, "a 70\n") || !strings.Contains(stderr, "--all-or-nothing") {
		t.Errorf("without the flag: exit %d, %s%s; want success and a warning", code, out, stderr)
	}
}

// TestPutRefusesNegativeVersion checks that an invalid version does not make the write unconditional.
func TestPutRefusesNegativeVersion(t *testing.T) {
	s := newKVStub(t)
	if code, _, stderr := runCommand(t, "put", "--server", s.addr, "--if-version", "-7", "k", "v"); code != exitUsage || !strings.Contains(stderr, "--if-version -7") {
		t.Errorf("exit %d, %s; want a usage error that names the flag", code, stderr)
	}
	if s.items["k"] != nil {
		t.Error("the key was written")
	}
}
