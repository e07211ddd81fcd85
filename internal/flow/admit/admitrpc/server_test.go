package admitrpc

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestGRPCLetsUsReadTheLengthFirst(t *testing.T) {
	withServer(t, func(w *world) {
		w.heap.Store(fullHeap)
		conn := w.dial()
		result := startCall(w.Context(), conn, request(largeBytes))
		if sent := w.network.SentBytes(clientIP, serverIP); len(result) > 0 || sent > 70<<10 {
			w.Fatalf("the client has sent %d bytes to a full node: does gRPC's stream still implement transportStream?", sent)
		}
		w.must(<-startCall(w.Context(), conn, request(100)))
		w.heap.Store(0)
		w.must(<-result)
	})
}

func TestTheFallbackAsksAfterReading(t *testing.T) {
	withServer(t, func(w *world) {
		_, serverEnd := w.open(w.dial())
		call, err := BeginCall(grpc.NewContextWithServerTransportStream(serverEnd.Context(), nil))
		w.must(err)
		defer call.End()
		w.must(call.receive(request(largeBytes), func(any) error { return nil }))
		if reserved := w.gate.Stats().Promised; reserved < admit.RequestCopies*largeBytes {
			w.Errorf("%d bytes are promised after a large request, want at least RequestCopies times its size", reserved)
		}
	})
}

func TestRefusalsAreClearAndHaveNoEffect(t *testing.T) {
	for _, test := range []struct {
		bytes int
		code  codes.Code
		text  string
	}{
		{largeBytes, codes.Unavailable, "had no effect"},
		{14 << 20, codes.ResourceExhausted, "--memory"},
		{17 << 20, codes.ResourceExhausted, "larger than max"},
	} {
		withServer(t, func(w *world) {
			w.heap.Store(fullHeap)
			ctx, cancel := context.WithTimeout(w.Context(), time.Second)
			defer cancel()
			err := <-startCall(ctx, w.dial(), request(test.bytes))
			if status.Code(err) != test.code || !strings.Contains(err.Error(), test.text) || w.handled.Load() > 0 {
				w.Errorf("%d bytes: got %v after %d calls of the handler, want %v with %q and no calls", test.bytes, err, w.handled.Load(), test.code, test.text)
			}
		})
	}
}

func TestAUnaryCallHasExactlyOneRequest(t *testing.T) {
	withServer(t, func(w *world) {
		for _, requests := range []int{0, 2} {
			stream, err := w.dial().NewStream(w.Context(), &grpc.StreamDesc{ClientStreams: true}, flotillav1.KV_Do_FullMethodName)
			w.must(err)
			for range requests {
				w.must(stream.SendMsg(request(1)))
			}
			w.must(stream.CloseSend())
			if err := stream.RecvMsg(new(flotillav1.Response)); status.Code(err) != codes.Internal {
				w.Errorf("a unary call with %d requests: got %v, want Internal", requests, err)
			}
		}
	})
}

func TestStreamsShareTheAllowance(t *testing.T) {
	withServer(t, func(w *world) {
		w.heap.Store(fullHeap)
		conn := w.dial()
		for _, wantWaiting := range []bool{false, true} {
			clientEnd, serverEnd := w.open(conn)
			w.must(clientEnd.Send(batch(admit.AllowanceMax * 2 / 3)))
			received := startReceiving(serverEnd)
			if IsWaiting(serverEnd.Context()) != wantWaiting || (len(received) == 0) != wantWaiting {
				w.Errorf("IsWaiting is %v and %d messages have arrived, want waiting: %v", IsWaiting(serverEnd.Context()), len(received), wantWaiting)
			}
		}
	})
}

func TestAReservationLastsUntilTheNextMessageUnlessItIsKept(t *testing.T) {
	for _, keepsMemory := range []bool{false, true} {
		withServer(t, func(w *world) {
			clientEnd, serverEnd := w.open(w.dial())
			w.must(clientEnd.Send(batch(largeBytes)))
			w.must(<-startReceiving(serverEnd))
			if w.gate.Stats().Promised < (admit.RequestCopies-1)*largeBytes || IsWaiting(serverEnd.Context()) {
				w.Errorf("after a large message: got %+v, want a promise for it and no waiting", w.gate.Stats())
			}
			if keepsMemory {
				defer KeepRequestMemory(serverEnd.Context())()
			}
			startReceiving(serverEnd)
			if reserved := w.gate.Stats().Promised; (reserved > 0) != keepsMemory {
				w.Errorf("memory kept: %v, but %d bytes are promised during the next receive", keepsMemory, reserved)
			}
		})
	}
}

func TestWaitersAreBounded(t *testing.T) {
	withServer(t, func(w *world) {
		clientEnd, serverEnd := w.open(w.dial())
		for admit.OwnerOf(serverEnd.Context()).Reserve(admit.AllowanceMax) == nil {
		}
		w.heap.Store(fullHeap)
		w.must(clientEnd.Send(batch(largeBytes)))
		for range 2 {
			if err := <-startReceiving(serverEnd); !errors.Is(err, errTooManyWaiters) {
				w.Errorf("without room for its window: got %v, want errTooManyWaiters", err)
			}
		}
	})
}

func TestARequestIsChargedItsDecodedSize(t *testing.T) {
	//lint:ignore SA1019 The replacement would register gzip for the whole process.
	gzipped := grpc.WithCompressor(grpc.NewGZIPCompressor())
	for name, test := range map[string]struct {
		option  grpc.DialOption
		message *flotillav1.BatchRequest
	}{
		"gzip":  {gzipped, batch(largeBytes)},
		"parts": {grpc.EmptyDialOption{}, &flotillav1.BatchRequest{Requests: slices.Repeat([]*flotillav1.Request{{}}, 40_000)}},
	} {
		withServer(t, func(w *world) {
			clientEnd, serverEnd := w.open(w.dial(test.option))
			otherReservation, _ := admit.OwnerOf(serverEnd.Context()).TryTake(w.gate.Stats().Free - largeBytes)
			w.must(clientEnd.Send(test.message))
			got := new(flotillav1.BatchRequest)
			received := start(func() error { return serverEnd.RecvMsg(got) })
			if len(received) > 0 {
				w.Errorf("%s: the request has not waited", name)
			}
			otherReservation.End()
			if err := <-received; err != nil || got.SizeVT() != test.message.SizeVT() {
				w.Errorf("%s: %d bytes have arrived: %v", name, got.SizeVT(), err)
			}
		})
	}
}

func TestAReplyIsUnsentUntilItIsRead(t *testing.T) {
	withServer(t, func(w *world) {
		clientEnd, serverEnd := w.open(w.dial(grpc.WithStaticStreamWindowSize(64 << 10)))
		w.must(serverEnd.Send(&flotillav1.BatchResponse{Responses: []*flotillav1.Response{{Frame: make([]byte, largeBytes)}}}))
		settle()
		before := UnsentBytes(serverEnd.Context())
		_, err := clientEnd.Recv()
		settle()
		if after := UnsentBytes(serverEnd.Context()); err != nil || before < largeBytes || after != 0 {
			w.Errorf("%d bytes are unsent before the client reads and %d afterwards (error %v), want the whole reply and 0", before, after, err)
		}
	})
}

func TestAReplyThatGRPCDropsIsNotUnsent(t *testing.T) {
	c := new(Conn)
	c.newEndMarker(largeBytes)
	wait.For(t, "the reply is forgotten", func() bool {
		runtime.GC()
		return c.unsentBytes.Load() == 0
	})
}

func TestAStalledClientIsDisconnectedIfOthersWait(t *testing.T) {
	withServer(t, func(w *world) {
		_, serverEnd := w.open(w.dial(grpc.WithStaticStreamWindowSize(64 << 10)))
		_, otherServerEnd := w.open(w.dial())
		w.must(serverEnd.Send(&flotillav1.BatchResponse{Responses: []*flotillav1.Response{{Frame: make([]byte, largeBytes)}}}))
		time.Sleep(2 * admit.StallTime)
		w.must(serverEnd.Context().Err())
		w.heap.Store(fullHeap)
		go Take(otherServerEnd.Context(), largeBytes)
		time.Sleep(2 * admit.StallTime)
		if serverEnd.Context().Err() == nil || otherServerEnd.Context().Err() != nil {
			w.Errorf("the client that has stopped reading: %v; the other: %v; want only the first disconnected", serverEnd.Context().Err(), otherServerEnd.Context().Err())
		}
	})
}

func TestAStalledRequestIsRefusedIfOthersWait(t *testing.T) {
	withServer(t, func(w *world) {
		clientEnd, serverEnd := w.open(w.dial())
		_, otherServerEnd := w.open(w.dial())
		w.must(clientEnd.Send(batch(largeBytes)))
		settle()
		w.network.Cut(clientIP, serverIP)
		received := startReceiving(serverEnd)
		time.Sleep(2 * admit.StallTime)
		if len(received) > 0 {
			w.Fatalf("the request has ended although nobody waits: %v", <-received)
		}
		w.heap.Store(fullHeap)
		go Take(otherServerEnd.Context(), largeBytes)
		if err := <-received; !errors.Is(err, errStalled) || serverEnd.Context().Err() != nil {
			w.Errorf("the request has ended with %v, and its stream with %v; want errStalled and an open stream", err, serverEnd.Context().Err())
		}
	})
}

func TestOnlyNodesGetIntoAnExhaustedNode(t *testing.T) {
	withServer(t, func(w *world) {
		w.heap.Store(budgetBytes)
		w.must(<-startCall(w.Context(), w.dial(wire.NodeDialOptions()...), request(largeBytes)))
		likeANode := append(wire.NodeDialOptions(), grpc.WithUserAgent("a client"))
		for _, conn := range []*grpc.ClientConn{w.dial(), w.dial(likeANode...)} {
			if err := <-startCall(w.Context(), conn, request(1)); status.Code(err) != codes.Unavailable {
				w.Errorf("a client's call to an exhausted node: got %v, want Unavailable", err)
			}
		}
	})
}

func TestOnlyClientsAreListed(t *testing.T) {
	withServer(t, func(w *world) {
		for _, options := range [][]grpc.DialOption{{grpc.WithUserAgent("billing")}, {grpc.WithUserAgent(wire.NodeAgent)}, wire.NodeDialOptions()} {
			conn := w.dial(options...)
			w.open(conn)
			time.AfterFunc(time.Second, func() { startCall(w.Context(), conn, request(largeBytes)) })
		}
		clients, err := w.gate.Sample(w.Context(), time.Minute)
		w.must(err)
		usage := clients[admit.Client{Port: admit.GRPC, User: "ada", Host: clientIP, Name: "billing grpc-go/" + grpc.Version}]
		if len(clients) != 1 || usage.Requests != 1 || usage.ReceivedBytes < largeBytes || usage.SentBytes < largeBytes {
			w.Errorf("the clients are %+v, want only billing, with one large request", clients)
		}
	})
}

func TestADistantNodeIsNoSlowerThanWithoutAdmission(t *testing.T) {
	const messages, bytes = 200, 64 << 10
	measure := func(newServer func(*admit.Gate) anyServer) (elapsed time.Duration) {
		withServerOf(t, newServer, func(w *world) {
			w.network.SetDelay(clientIP, serverIP, 50*time.Millisecond)
			w.network.SetDelay(serverIP, clientIP, 50*time.Millisecond)
			clientEnd, serverEnd := w.open(w.dial(wire.NodeDialOptions()...))
			began := time.Now()
			go func() {
				for i := 0; i < messages && clientEnd.Send(batch(bytes)) == nil; i++ {
				}
			}()
			for range messages {
				w.must(serverEnd.RecvMsg(new(flotillav1.BatchRequest)))
			}
			elapsed = time.Since(began)
		})
		return elapsed
	}
	plainTime, admittedTime := measure(newPlainServer), measure(newAdmittingServer)
	t.Logf("%v without admission, %v with it", plainTime, admittedTime)
	if admittedTime > 2*plainTime { // With the window of a client, each message or two would take a round trip.
		t.Error("admission slows a node down")
	}
}

func TestTheServerSpeaksFirstUnlessItIsFull(t *testing.T) {
	for heap, wantGreeting := range map[int64]bool{0: true, fullHeap: false} {
		withServer(t, func(w *world) {
			w.heap.Store(heap)
			conn, err := w.client.DialContext(w.Context(), "tcp", serverAddr)
			w.must(err)
			defer conn.Close()
			settle()
			if sent := w.network.SentBytes(serverIP, clientIP); (sent > 0) != wantGreeting {
				w.Errorf("with a heap of %d bytes, the server has sent %d bytes", heap, sent)
			}
		})
	}
}

// TestASlowClientDoesNotHoldUpOthers transfers a message that takes all free memory while it is processed.
func TestASlowClientDoesNotHoldUpOthers(t *testing.T) {
	const slowIP, rate, length = "10.0.0.3", 1 << 20, 12 << 20
	withServer(t, func(w *world) {
		other := w.dial()
		w.must(<-startCall(w.Context(), other, request(1)))
		w.client = w.network.Host(slowIP)
		w.network.SetRateLimit(slowIP, serverIP, rate)
		w.network.SetRateLimit(serverIP, slowIP, rate)
		slow := startCall(w.Context(), w.dial(grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(2*length))), request(length))
		if s := w.gate.Stats(); s.Awaited+s.Promised > 10*rate {
			w.Errorf("at the start of the upload: got %+v, want memory for some seconds only", s)
		}
		for len(slow) == 0 { // The reply is as long as the request.
			if short := startCall(w.Context(), other, request(100<<10)); len(short) == 0 {
				w.Fatal("another client waits")
			} else {
				w.must(<-short)
			}
		}
		w.must(<-slow)
	})
}

func TestADistantClientUploadsNoSlowerThanWithoutAdmission(t *testing.T) {
	measure := func(newServer func(*admit.Gate) anyServer) (elapsed time.Duration) {
		withServerOf(t, newServer, func(w *world) {
			w.network.SetDelay(clientIP, serverIP, 50*time.Millisecond)
			w.network.SetDelay(serverIP, clientIP, 50*time.Millisecond)
			clientEnd, serverEnd := w.open(w.dial())
			time.Sleep(time.Second)
			began := time.Now()
			w.must(clientEnd.Send(batch(3 << 20)))
			w.must(serverEnd.RecvMsg(new(flotillav1.BatchRequest)))
			elapsed = time.Since(began)
		})
		return elapsed
	}
	// The small window of a client costs one round trip.
	if plainTime, admittedTime := measure(newPlainServer), measure(newAdmittingServer); admittedTime > plainTime+100*time.Millisecond {
		t.Errorf("the upload takes %v without admission, and %v with it", plainTime, admittedTime)
	}
}
