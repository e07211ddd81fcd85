package resp

import (
	"bufio"
	"context"
	"net"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// downBackend is a cluster whose only shard is down at first.
type downBackend struct {
	*instantBackend
	outage time.Duration
	// latency is the time that each request takes.
	latency time.Duration
	end     time.Time
}

func (b *downBackend) NewLane() Lane { return opsLane(b.Submit) }

func (b *downBackend) Submit(req *flotillav1.Request, done func(*flotillav1.Response, error)) {
	timeout := time.Duration(req.TimeoutMs) * time.Millisecond
	if duration := max(time.Until(b.end), 0) + b.latency; duration <= timeout {
		time.AfterFunc(duration, func() { b.instantBackend.Submit(req, done) })
		return
	}
	time.AfterFunc(timeout, func() { done(&flotillav1.Response{Code: flotillav1.Code_NO_QUORUM}, nil) })
}

// noListener is the listener of a server to which the test passes connections directly.
type noListener struct{ net.Listener }

func (noListener) Close() error { return nil }

// serveDuringOutage runs a test in virtual time, with a connection to a server. The outage begins at once.
func serveDuringOutage(t *testing.T, b *downBackend, heldBytesMax int, run func(t *testing.T, client net.Conn)) {
	bubble.Test(t, func(t *testing.T) {
		b.end = time.Now().Add(b.outage)
		s, err := New(Options{Listener: noListener{}, Backend: b, HeldBytesMax: heldBytesMax})
		if err != nil {
			t.Fatal(err)
		}
		client, server := net.Pipe()
		s.accept(server, port{commands: s.commands})
		defer func() {
			client.Close()
			if err := s.Close(context.Background()); err != nil {
				t.Error(err)
			}
			if held := s.pool.held.Load(); held != 0 {
				t.Errorf("%d bytes are still counted after the end of the connection", held)
			}
		}()
		run(t, client)
	})
}

// TestALongPipelineTakesTheTimeOfACommand sends more commands than a connection may have in progress to a shard that is
// down. The pipeline must fail within one and a half request timeouts. That must hold whatever makes the reader wait:
// the number of operations, the memory for the expected values, or a command that waits for earlier ones.
func TestALongPipelineTakesTheTimeOfACommand(t *testing.T) {
	for _, test := range []struct {
		name     string
		commands string
		// n is the number of commands to send, and so of replies.
		n int
	}{
		{"operations", array("SET", "key:000000000123", strings.Repeat("v", 64)), 100_000},
		{"memory", array("GET", "key:000000000123"), 100_000},
		{"order", array("SET", "key:000000000123", "v") + array("PUBLISH", "channel", "message"), 20_000},
	} {
		t.Run(test.name, func(t *testing.T) {
			serveDuringOutage(t, &downBackend{instantBackend: newInstant(1), outage: time.Hour}, heldBytesMax, func(t *testing.T, client net.Conn) {
				begin := time.Now()
				go client.Write([]byte(strings.Repeat(test.commands, test.n/strings.Count(test.commands, "*"))))
				replies := bufio.NewReader(client)
				for i := range test.n {
					reply, err := replies.ReadString('\n')
					if err != nil {
						t.Fatal(err)
					}
					if reply[0] != ':' && !strings.HasPrefix(reply, "-NOTAPPLIED ") {
						t.Fatalf("reply %d is %q, want an integer or NOTAPPLIED", i, reply)
					}
				}
				if elapsed := time.Since(begin); elapsed > requestTimeoutDefault*3/2+100*time.Millisecond {
					t.Errorf("the pipeline was answered after %v, want at most one and a half request timeouts", elapsed)
				}
			})
		})
	}
}

// TestAClientThatNeverStopsSending sends more during an outage than the server can run or read ahead. Every command
// that is sent after the end of the outage must succeed, whenever the outage ends.
func TestAClientThatNeverStopsSending(t *testing.T) {
	for outage := 5 * time.Second; outage < 5*time.Second+requestTimeoutDefault; outage += 100 * time.Millisecond {
		for _, command := range []string{array("GET", "k"), array("SET", "k", strings.Repeat("v", 4000))} {
			b := &downBackend{instantBackend: newInstant(1), outage: outage, latency: 400 * time.Millisecond}
			serveDuringOutage(t, b, 8<<20, func(t *testing.T, client net.Conn) { neverStopSending(t, client, command, b.end) })
		}
	}
}

func neverStopSending(t *testing.T, client net.Conn, command string, end time.Time) {
	const burst = 10
	sent := make(chan time.Time, 1<<12)
	go func() {
		defer close(sent)
		for time.Since(end) < time.Second {
			sent <- time.Now()
			if _, err := client.Write([]byte(strings.Repeat(command, burst))); err != nil {
				return
			}
			time.Sleep(5 * time.Millisecond)
		}
	}()
	defer func() {
		client.Close()
		for range sent {
			// Wait until the sender has ended.
		}
	}()
	replies := bufio.NewReader(client)
	failed, succeeded := 0, 0
	for sentAt := range sent {
		for range burst {
			reply, err := replies.ReadString('\n')
			switch {
			case err != nil:
				t.Fatal(err)
			case reply[0] != '-':
				succeeded++
			case sentAt.After(end):
				t.Fatalf("%.3q was sent %v after the outage and failed: %s", command[8:], sentAt.Sub(end), reply)
			default:
				failed++
			}
		}
	}
	if failed == 0 || succeeded == 0 {
		t.Errorf("%d commands failed, and %d succeeded; want some of each", failed, succeeded)
	}
}
