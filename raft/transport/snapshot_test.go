package transport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

func testHeader() SnapshotHeader {
	return SnapshotHeader{
		Group: 7, From: 1, To: 2, Term: 5,
		Mark: raft.SnapshotMark{Index: 1000, Term: 4, Membership: raft.Membership{
			Epoch: 1, Voters: []raft.Member{{Replica: 1, Node: 1}, {Replica: 2, Node: 2}}}},
		BytesEstimate: 1 << 20, Unconfirmed: true,
	}
}

// chunkSource returns a source of count chunks of size bytes each, and their concatenation. The source reuses one
// buffer for all chunks.
func chunkSource(count, size int) (next func() ([]byte, error), data []byte) {
	random := rand.NewChaCha8([32]byte{1})
	data = make([]byte, count*size)
	random.Read(data)
	buffer, offset := make([]byte, size), 0
	return func() ([]byte, error) {
		if offset == len(data) {
			return nil, io.EOF
		}
		offset += copy(buffer, data[offset:offset+size])
		return buffer, nil
	}, data
}

// readAll reads all chunks of a snapshot and returns their concatenation.
func readAll(next func() ([]byte, error)) ([]byte, error) {
	var all []byte
	for {
		chunkData, err := next()
		if errors.Is(err, io.EOF) {
			return all, nil
		}
		if err != nil {
			return all, err
		}
		all = append(all, chunkData...)
	}
}

type installResult struct {
	header SnapshotHeader
	data   []byte
	err    error
}

// acceptSnapshots makes the node accept snapshots, and returns a channel that reports each of them.
func (n *testNode) acceptSnapshots() <-chan installResult {
	out := make(chan installResult, 10)
	n.onSnapshot(func(_ context.Context, _ raft.NodeID, h SnapshotHeader, next func() ([]byte, error)) error {
		data, err := readAll(next)
		out <- installResult{h, data, err}
		return err
	})
	return out
}

// await receives from ch, and fails the test after wait.Deadline.
func await[T any](t testing.TB, ch <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-ch:
	case <-time.After(wait.Deadline):
		t.Fatal("timed out waiting for a result")
	}
	return v
}

func (r *recorder) onSnapshot(fn func(context.Context, raft.NodeID, SnapshotHeader, func() ([]byte, error)) error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.install = fn
}

func TestSnapshotArrivesWhole(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		a, b := startPair(t)
		results := b.acceptSnapshots()
		for _, count := range []int{0, 1, 20} {
			next, want := chunkSource(count, 100_000)
			if err := a.SendSnapshot(contextWithDeadline(t), 2, testHeader(), next); err != nil {
				t.Fatal(err)
			}
			got := await(t, results)
			if !bytes.Equal(got.data, want) {
				t.Errorf("%d chunks: %d bytes arrived, not the %d sent", count, len(got.data), len(want))
			}
			if want := testHeader(); fmt.Sprint(got.header) != fmt.Sprint(want) {
				t.Errorf("header %+v, want %+v", got.header, want)
			}
		}
		if s := a.Stats(); s.SnapshotsSent != 3 || s.SnapshotsSending != 0 || s.SnapshotBytesSent != 21*100_000 {
			t.Errorf("the sender's stats are %+v, want 3 finished snapshots of 21 chunks in total", s)
		}
		if s := b.Stats(); s.SnapshotsReceived != 3 || s.SnapshotsTakenIn != 0 || s.SnapshotBytesReceived != 21*100_000 {
			t.Errorf("the receiver's stats are %+v, want 3 finished snapshots of 21 chunks in total", s)
		}
	})
}

// A stream that breaks in the middle resumes at the receiver's position. No chunk is lost or delivered twice.
func TestSnapshotSurvivesBrokenStreams(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		network := newFaultyNet(t)
		a := startNode(t, nodeSpec{id: 1, editOptions: func(o *Options) { o.Dial = network.dial }})
		b := startNode(t, nodeSpec{id: 2})
		introduce(t, a, b)
		awaitUp(t, a, b)
		results := b.acceptSnapshots()
		next, want := chunkSource(60 /* count */, 50_000 /* size */)
		sent := 0
		err := a.SendSnapshot(contextWithDeadline(t), 2, testHeader(), func() ([]byte, error) {
			sent++
			if sent%20 == 10 {
				network.cut()
				// The sender must notice this cut before it reads on. Its window could otherwise reach the next one.
				time.Sleep(10 * time.Millisecond)
			}
			return next()
		})
		if err != nil {
			t.Fatal(err)
		}
		if got := await(t, results); !bytes.Equal(got.data, want) {
			t.Errorf("%d bytes arrived, not the %d sent", len(got.data), len(want))
		}
		if a.Stats().SnapshotsResumed < 3 || b.Stats().SnapshotsResumed < 3 {
			t.Errorf("the sender resumed %d times and the receiver %d times, want at least 3 each", a.Stats().SnapshotsResumed, b.Stats().SnapshotsResumed)
		}
	})
}

func TestSnapshotOutcomes(t *testing.T) {
	shortGrace := func(o *Options) { o.Timing.SnapshotGrace = 300 * time.Millisecond }
	run := func(name string, test func(t *testing.T, a, b *testNode)) {
		t.Run(name, func(t *testing.T) {
			loopback.Virtual(t, func(t *testing.T) {
				a, b := startNode(t, nodeSpec{id: 1, editOptions: shortGrace}), startNode(t, nodeSpec{id: 2, editOptions: shortGrace})
				introduce(t, a, b)
				awaitUp(t, a, b)
				test(t, a, b)
			})
		})
	}

	run("refused by the handler", func(t *testing.T, a, b *testNode) {
		b.onSnapshot(func(context.Context, raft.NodeID, SnapshotHeader, func() ([]byte, error)) error {
			return errors.New("have a newer one")
		})
		next, _ := chunkSource(50 /* count */, 100_000 /* size */)
		err := a.SendSnapshot(contextWithDeadline(t), 2, testHeader(), next)
		if !errors.Is(err, ErrSnapshotRefused) || !bytes.Contains([]byte(err.Error()), []byte("have a newer one")) {
			t.Errorf("SendSnapshot returned %v, want the handler's refusal", err)
		}
	})
	run("handler stops before the end", func(t *testing.T, a, b *testNode) {
		b.onSnapshot(func(_ context.Context, _ raft.NodeID, _ SnapshotHeader, next func() ([]byte, error)) error {
			_, err := next()
			return err
		})
		next, _ := chunkSource(5 /* count */, 1000 /* size */)
		if err := a.SendSnapshot(contextWithDeadline(t), 2, testHeader(), next); !errors.Is(err, ErrSnapshotRefused) {
			t.Errorf("SendSnapshot returned %v although the handler read only one chunk, want ErrSnapshotRefused", err)
		}
	})
	run("source fails", func(t *testing.T, a, b *testNode) {
		results := b.acceptSnapshots()
		next, _ := chunkSource(5 /* count */, 1000 /* size */)
		errSource, calls := errors.New("disk"), 0
		err := a.SendSnapshot(contextWithDeadline(t), 2, testHeader(), func() ([]byte, error) {
			calls++
			if calls == 4 {
				return nil, errSource
			}
			return next()
		})
		if !errors.Is(err, errSource) {
			t.Errorf("SendSnapshot returned %v, want the source's error", err)
		}
		if got := await(t, results); !errors.Is(got.err, ErrSnapshotBroken) {
			t.Errorf("the receiver's handler saw %v after %d bytes, want ErrSnapshotBroken", got.err, len(got.data))
		}
	})
	run("cancelled", func(t *testing.T, a, b *testNode) {
		results := b.acceptSnapshots()
		ctx, cancel := context.WithCancel(t.Context())
		next, _ := chunkSource(1000 /* count */, 1000 /* size */)
		calls := 0
		err := a.SendSnapshot(ctx, 2, testHeader(), func() ([]byte, error) {
			calls++
			if calls == 10 {
				cancel()
			}
			return next()
		})
		if !errors.Is(err, context.Canceled) {
			t.Errorf("SendSnapshot returned %v, want context.Canceled", err)
		}
		if got := await(t, results); !errors.Is(got.err, ErrSnapshotBroken) {
			t.Errorf("the receiver's handler saw %v, want ErrSnapshotBroken", got.err)
		}
	})
	run("chunk too large", func(t *testing.T, a, b *testNode) {
		b.acceptSnapshots()
		next, _ := chunkSource(1, SnapshotChunkBytesMax+1)
		if err := a.SendSnapshot(contextWithDeadline(t), 2, testHeader(), next); !errors.Is(err, ErrSnapshotTooLarge) {
			t.Errorf("SendSnapshot returned %v, want ErrSnapshotTooLarge", err)
		}
	})
	run("unknown peer", func(t *testing.T, a, b *testNode) {
		if err := a.SendSnapshot(contextWithDeadline(t), 9, testHeader(), nil); !errors.Is(err, ErrUnknownPeer) {
			t.Errorf("SendSnapshot returned %v, want ErrUnknownPeer", err)
		}
	})
	run("nobody there", func(t *testing.T, a, b *testNode) {
		a.SetAddr(5, "127.0.0.1:1")
		next, _ := chunkSource(1 /* count */, 10 /* size */)
		if err := a.SendSnapshot(contextWithDeadline(t), 5, testHeader(), next); !errors.Is(err, ErrSnapshotBroken) {
			t.Errorf("SendSnapshot returned %v, want ErrSnapshotBroken", err)
		}
	})
	run("receiver restarts", func(t *testing.T, a, b *testNode) {
		results := b.acceptSnapshots()
		next, _ := chunkSource(100 /* count */, 1000 /* size */)
		calls := 0
		err := a.SendSnapshot(contextWithDeadline(t), 2, testHeader(), func() ([]byte, error) {
			calls++
			if calls == 50 {
				b.stop()
				restarted := startNode(t, nodeSpec{id: 2, boot: 2, addr: b.addr})
				restarted.acceptSnapshots()
				introduce(t, a, restarted)
			}
			return next()
		})
		if !errors.Is(err, ErrSnapshotBroken) {
			t.Errorf("SendSnapshot returned %v, want ErrSnapshotBroken", err)
		}
		if got := await(t, results); got.err == nil {
			t.Error("the old process installed an incomplete snapshot")
		}
	})
}

func TestSnapshotSenderThatVanishes(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		a := startNode(t, nodeSpec{id: 1})
		b := startNode(t, nodeSpec{id: 2, editOptions: func(o *Options) { o.Timing.SnapshotGrace = 200 * time.Millisecond }})
		introduce(t, a, b)
		awaitUp(t, a, b)
		results := b.acceptSnapshots()
		next, _ := chunkSource(100 /* count */, 1000 /* size */)
		calls := 0
		done := make(chan error, 1)
		a.SendSnapshot(contextWithDeadline(t), 2, testHeader(), func() ([]byte, error) {
			calls++
			if calls == 50 {
				go func() { a.stop(); done <- nil }()
				wait.For(t, "b considers a down", func() bool { return !b.Alive(1) })
			}
			return next()
		})
		<-done
		if got := await(t, results); !errors.Is(got.err, ErrSnapshotBroken) {
			t.Errorf("the handler saw %v, want ErrSnapshotBroken", got.err)
		}
		wait.For(t, "the slot is free", func() bool { return b.Stats().SnapshotsTakenIn == 0 })
	})
}

func TestSnapshotLimits(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		limitToOne := func(o *Options) { o.Limits.SnapshotReceivesMax = 1; o.Limits.SnapshotSendsMax = 1 }
		a, b, c := startNode(t, nodeSpec{id: 1, editOptions: limitToOne}), startNode(t, nodeSpec{id: 2, editOptions: limitToOne}), startNode(t, nodeSpec{id: 3})
		introduce(t, a, b, c)
		awaitUp(t, a, b, c)
		started, release := make(chan struct{}, 10), make(chan struct{})
		b.onSnapshot(func(_ context.Context, _ raft.NodeID, _ SnapshotHeader, next func() ([]byte, error)) error {
			started <- struct{}{}
			<-release
			_, err := readAll(next)
			return err
		})
		c.acceptSnapshots()
		firstResult := make(chan error, 1)
		go func() {
			next, _ := chunkSource(3 /* count */, 1000 /* size */)
			firstResult <- a.SendSnapshot(contextWithDeadline(t), 2, testHeader(), next)
		}()
		<-started
		next, _ := chunkSource(3 /* count */, 1000 /* size */)
		if err := c.SendSnapshot(contextWithDeadline(t), 2, testHeader(), next); !errors.Is(err, ErrSnapshotBusy) {
			t.Errorf("a second snapshot to the same receiver returned %v, want ErrSnapshotBusy", err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if err := a.SendSnapshot(ctx, 3, testHeader(), next); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a second snapshot from the same sender returned %v, want it to wait for its slot", err)
		}
		close(release)
		if err := <-firstResult; err != nil {
			t.Error(err)
		}
		if err := a.SendSnapshot(contextWithDeadline(t), 3, testHeader(), next); err != nil {
			t.Errorf("SendSnapshot failed although the slot is free again: %v", err)
		}
	})
}

func contextWithDeadline(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
	t.Cleanup(cancel)
	return ctx
}

// TestSnapshotWithoutASender checks a transfer whose stream has broken, and which holds a slot while it waits for its
// sender. It must end when a new transfer needs the slot, or is for the same replica.
func TestSnapshotWithoutASender(t *testing.T) {
	other := testHeader()
	other.Group++
	t.Run("makes room", func(t *testing.T) {
		loopback.Virtual(t, func(t *testing.T) { testSnapshotWithoutASender(t, 1 /* receivesMax */, other) })
	})
	t.Run("is replaced", func(t *testing.T) {
		loopback.Virtual(t, func(t *testing.T) { testSnapshotWithoutASender(t, 4 /* receivesMax */, testHeader()) })
	})
}

func testSnapshotWithoutASender(t *testing.T, receivesMax int, secondHeader SnapshotHeader) {
	a, c := startNode(t, nodeSpec{id: 1}), startNode(t, nodeSpec{id: 3})
	b := startNode(t, nodeSpec{id: 2, editOptions: func(o *Options) {
		o.Limits.SnapshotReceivesMax = receivesMax
		o.Timing.SnapshotGrace = time.Hour
	}})
	introduce(t, a, b, c)
	awaitUp(t, a, b, c)
	results := b.acceptSnapshots()
	ctx, cancel := context.WithCancel(t.Context())
	stream, err := flotillav1.NewBulkClient(a.peer(2).currentConn().bulk).Snapshot(ctx)
	if err != nil {
		t.Fatal(err)
	}
	header := testHeader()
	stream.Send(&flotillav1.SnapshotChunk{Envelope: a.envelopeTo(2), Header: header.encode(), Transfer: 1})
	if _, err := stream.Recv(); err != nil {
		t.Fatal(err)
	}
	cancel()
	senderGone := func() bool {
		b.snapshotsIn.mu.Lock()
		defer b.snapshotsIn.mu.Unlock()
		for _, tr := range b.snapshotsIn.transfers {
			return tr.carrier == nil
		}
		return false
	}
	wait.For(t, "the sender is gone", senderGone)
	wait.For(t, "a snapshot from another sender is accepted", func() bool {
		next, _ := chunkSource(1 /* count */, 10 /* size */)
		err := c.SendSnapshot(contextWithDeadline(t), 2, secondHeader, next)
		if err != nil && !errors.Is(err, ErrSnapshotBusy) {
			t.Fatal(err)
		}
		return err == nil
	})
	for range 2 {
		if result := await(t, results); errors.Is(result.err, ErrSnapshotBroken) {
			return
		}
	}
	t.Error("the first transfer was not ended")
}

// bulkStream opens a raw snapshot stream, on which the test speaks the protocol itself.
func bulkStream(t *testing.T, from, to *testNode) snapshotClient {
	t.Helper()
	stream, err := flotillav1.NewBulkClient(from.peer(to.id).currentConn().bulk).Snapshot(contextWithDeadline(t))
	if err != nil {
		t.Fatal(err)
	}
	return stream
}

func TestSnapshotDamagedOnTheWay(t *testing.T) {
	validChunk := func(number uint64) *flotillav1.SnapshotChunk {
		return chunk{number: number, data: []byte("some bytes")}.encode()
	}
	flipped := validChunk(1)
	flipped.Data = []byte("some bytez")
	for i, c := range []struct {
		name   string
		second *flotillav1.SnapshotChunk
	}{
		{"a bit flipped", flipped},
		{"a chunk left out", validChunk(2)},
		{"a huge chunk", chunk{number: 1, data: make([]byte, SnapshotChunkBytesMax+1)}.encode()},
		{"a second header in the middle", &flotillav1.SnapshotChunk{Header: (&SnapshotHeader{}).encode(), Number: 1}},
	} {
		t.Run(c.name, func(t *testing.T) {
			loopback.Virtual(t, func(t *testing.T) {
				a, b := startPair(t)
				results := b.acceptSnapshots()
				stream, header := bulkStream(t, a, b), testHeader()
				stream.Send(&flotillav1.SnapshotChunk{Envelope: a.envelopeTo(2), Header: header.encode(), Transfer: uint64(1000 + i)})
				stream.Send(validChunk(0))
				stream.Send(validChunk(0)) // A repeated chunk is harmless.
				stream.Send(c.second)
				got := await(t, results)
				if !errors.Is(got.err, ErrSnapshotDamaged) {
					t.Errorf("the handler saw %v after %q, want ErrSnapshotDamaged", got.err, got.data)
				}
				for {
					reply, err := stream.Recv()
					if err != nil {
						t.Fatalf("the stream ended without a final reply: %v", err)
					}
					if r := decodeSnapshotReply(reply); r.refusal != refusalNone || r.installed {
						if r.installed || r.refusal != refusalDamaged || r.message == "" {
							t.Errorf("the final reply is %+v, want refusalDamaged with a message", r)
						}
						return
					}
				}
			})
		})
	}
}

// TestSnapshotHelloRefused checks that a stream is refused if its first message, the hello, is invalid.
func TestSnapshotHelloRefused(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		a, b := startPair(t)
		header := testHeader()
		for _, c := range []struct {
			name  string
			hello *flotillav1.SnapshotChunk
		}{
			{"no envelope", &flotillav1.SnapshotChunk{Header: header.encode()}},
			{"another recipient", &flotillav1.SnapshotChunk{Envelope: a.envelopeTo(3), Header: header.encode()}},
			{"no header", &flotillav1.SnapshotChunk{Envelope: a.envelopeTo(2)}},
			{"an unknown transfer", &flotillav1.SnapshotChunk{Envelope: a.envelopeTo(2), Header: header.encode(), Number: 5}},
		} {
			results := b.acceptSnapshots()
			stream := bulkStream(t, a, b)
			stream.Send(c.hello)
			reply, err := stream.Recv()
			if err == nil && (reply.GetRefusal() == refusalNone || reply.GetMessage() == "") {
				t.Errorf("%s: the reply is %v, want a refusal with a message", c.name, reply)
			}
			if len(results) != 0 {
				t.Errorf("%s: the handler was called", c.name)
			}
		}
	})
}

func TestSnapshotRate(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		a := startNode(t, nodeSpec{id: 1, editOptions: func(o *Options) { o.Limits.SnapshotBytesPerSecond = 1 << 20 }})
		b := startNode(t, nodeSpec{id: 2})
		introduce(t, a, b)
		b.acceptSnapshots()
		next, _ := chunkSource(8 /* count */, 64<<10 /* size */)
		start := time.Now()
		if err := a.SendSnapshot(contextWithDeadline(t), 2, testHeader(), next); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(start); took < 300*time.Millisecond {
			t.Errorf("512 KiB at 1 MiB/s took only %v, want at least 300 ms", took)
		}
	})
}

// Without ReuseChunks, a handler may keep the chunks. With it, their memory is reused, but each chunk stays intact
// until the handler asks for the next one, even while later chunks arrive.
func TestHowLongAChunkIsValid(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		const count, size = 200, 100_000
		for _, reuse := range []bool{false, true} {
			a := startNode(t, nodeSpec{id: 1})
			b := startNode(t, nodeSpec{id: 2, editOptions: func(o *Options) { o.ReuseChunks = reuse }})
			introduce(t, a, b)
			source, want := chunkSource(count, size)
			var kept [][]byte
			buffers := make(map[*byte]bool)
			b.onSnapshot(func(ctx context.Context, _ raft.NodeID, _ SnapshotHeader, next func() ([]byte, error)) error {
				for {
					chunkData, err := next()
					if err != nil {
						return nil // The transport fails the transfer unless err is io.EOF.
					}
					buffers[&chunkData[0]] = true
					if reuse {
						// Wait until the sender has sent all chunks that its window of 4 allows. They would
						// overwrite this chunk if it was freed too early.
						for sent := uint64(min(count, len(kept)+4) * size); a.Stats().SnapshotBytesSent < sent && ctx.Err() == nil; {
							time.Sleep(100 * time.Microsecond)
						}
						chunkData = bytes.Clone(chunkData)
					}
					kept = append(kept, chunkData)
				}
			})
			if err := a.SendSnapshot(contextWithDeadline(t), 2, testHeader(), source); err != nil {
				t.Fatal(err)
			}
			if !bytes.Equal(bytes.Join(kept, nil), want) {
				t.Errorf("ReuseChunks %v: the chunks differ from those that were sent", reuse)
			}
			if reused := len(buffers) < count; reused != reuse {
				t.Errorf("ReuseChunks %v: %d chunks used %d buffers", reuse, count, len(buffers))
			}
		}
	})
}
