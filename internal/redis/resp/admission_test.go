package resp

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// smallNodeBytes is the memory of a smallNode.
const smallNodeBytes = 16 << 20

// smallNode is a server with the admission gate of a small node, in virtual time. The gate uses the memory that the
// connections hold as its heap size.
type smallNode struct {
	*model
	t      *testing.T
	server *Server
	gate   *admit.Gate
	pool   atomic.Pointer[pool]
	// ignoresReplyBytes makes the backend ignore Request.ReplyBytes for reads, as a group does for a frame.
	ignoresReplyBytes atomic.Bool
	// deliveredBytes counts the bytes of all responses.
	deliveredBytes atomic.Int64
	// lastOwner is Request.Owner of the latest request: the admit.Tag of its connection.
	lastOwner atomic.Uint64
	// writeReplyBytes is the size that the backend expects for the response to any write.
	writeReplyBytes atomic.Uint64
}

// runOnSmallNode runs a test, and checks that all memory is released afterwards.
func runOnSmallNode(t *testing.T, test func(*testing.T, *smallNode)) {
	loopback.Virtual(t, func(t *testing.T) {
		n := &smallNode{model: newModel(16, 32), t: t}
		n.gate = admit.New(admit.Options{Budget: admit.Budget{Bytes: smallNodeBytes}, Heap: n})
		t.Cleanup(func() {
			n.model.close()
			n.gate.Close()
			stats, pool := n.gate.Stats(), n.server.pool
			if stats.Promised != 0 || stats.Awaited != 0 || stats.Standing != 0 || stats.Connections != 0 || stats.Heap != 0 {
				t.Errorf("in the end the gate has %+v, want no memory in use and no connections", stats)
			}
			if offered, messages := pool.offered.Load()+pool.logged.Load(), pool.messages.Load(); offered != 0 || messages != 0 {
				t.Errorf("in the end %d bytes are offered, and %d are in inboxes; want 0", offered, messages)
			}
		})
		n.server = start(t, n, func(o *Options) {
			o.Admission = n.gate
			o.RequestTimeout = requestTimeoutDefault
		})
		n.pool.Store(n.server.pool)
		test(t, n)
	})
}

// Bytes and Collect let the gate use n as its heap.
func (n *smallNode) Bytes() int    { return int(n.pool.Load().held.Load()) }
func (n *smallNode) Collect()      {}
func (n *smallNode) NewLane() Lane { return opsLane(n.Submit) }

func (n *smallNode) Submit(req *flotillav1.Request, done func(*flotillav1.Response, error)) {
	n.lastOwner.Store(req.Owner)
	isWrite := slices.ContainsFunc(req.Ops, wire.IsWrite)
	if neededBytes := n.writeReplyBytes.Load(); isWrite && req.ReplyBytes > 0 && neededBytes > req.ReplyBytes {
		go done(&flotillav1.Response{Code: flotillav1.Code_BUSY, NeedBytes: neededBytes}, nil)
		return
	}
	n.model.Submit(req, func(resp *flotillav1.Response, err error) {
		switch size := uint64(resp.SizeVT()); {
		case n.ignoresReplyBytes.Load() || req.ReplyBytes == 0 || isWrite:
		case n.gate.ByTag(admit.Tag(req.Owner)).Gone():
			resp = &flotillav1.Response{Code: flotillav1.Code_BUSY}
		case size > req.ReplyBytes:
			resp = &flotillav1.Response{Code: flotillav1.Code_BUSY, NeedBytes: size}
		}
		n.deliveredBytes.Add(int64(resp.SizeVT()))
		done(resp, err)
	})
}

func (n *smallNode) dial() *rawClient { return dial(n.t, n.server.Addr().String()) }

// fill reserves all free memory to another owner, until the returned function is called.
func (n *smallNode) fill() (free func()) {
	otherOwner := n.gate.Connect(admit.GRPC, "other", nil)
	defer otherOwner.Close()
	reservation, ok := otherOwner.TryTake(n.gate.Stats().Free)
	if !ok {
		n.t.Fatal("cannot get a reservation for the memory that the gate reports as free")
	}
	n.t.Cleanup(reservation.End)
	return reservation.End
}

// holdAnswers delays the backend's responses until the returned function is called.
func (n *smallNode) holdAnswers() (release func()) {
	hold := make(chan struct{})
	n.mu.Lock()
	defer n.mu.Unlock()
	n.hold = hold
	return func() { close(hold) }
}

// expectWaiters sleeps for a second, and then checks how many requests wait at the gate.
func (n *smallNode) expectWaiters(want int) {
	n.t.Helper()
	time.Sleep(time.Second)
	if got := n.gate.Stats().MemoryWaiters; got != want {
		n.t.Errorf("%d requests wait for memory, want %d", got, want)
	}
}

// expectReplies reads a reply for each prefix.
func (c *rawClient) expectReplies(prefixes ...string) {
	c.t.Helper()
	for i, want := range prefixes {
		if got := c.reply(); !strings.HasPrefix(got, want) {
			c.t.Fatalf("reply %d is %.200q, want %.100q", i, got, want)
		}
	}
}

// kib returns a string of n KiB.
func kib(n int) string { return strings.Repeat("v", n<<10) }

// TestALargeCommandAsksBeforeItIsRead checks that the server leaves most of a large command unread until it has the
// memory for it.
func TestALargeCommandAsksBeforeItIsRead(t *testing.T) {
	mset := []string{"MSET"}
	for i := range 1000 {
		mset = append(mset, fmt.Sprint(i), kib(1))
	}
	for _, command := range []string{array("SET", "0", kib(1000)), array(mset...)} {
		runOnSmallNode(t, func(t *testing.T, n *smallNode) {
			free, c := n.fill(), n.dial()
			go io.WriteString(c.nc, command+array("EXISTS", "0"))
			usage, _ := n.gate.Sample(t.Context(), time.Second)
			got := usage[admit.Client{Port: admit.Redis, User: "default", Host: "127.0.0.1"}]
			if got.Waiting != 1 || got.ReceivedBytes > 3*admit.AllowanceMax {
				t.Errorf("the usage is %+v, want one waiting client whose command is mostly unread", usage)
			}
			n.dial().expect("+OK\r\n", "SET", "small", "v")
			free()
			c.expectReplies("+OK", ":1")
		})
	}
}

func TestRefusalsHaveNoEffect(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		c := n.dial()
		if got := c.do("SET", "k", kib(3000)); !strings.HasPrefix(got, "-OOM ") || !strings.Contains(got, "--memory") {
			t.Errorf("a command that can never fit got %q", got)
		}
		c.expect("+OK\r\n", "SET", "large", kib(500))
		c.send(array("MULTI") + array("SET", "k", kib(200)))
		c.expectReplies("+OK", "+QUEUED")
		n.fill()
		c.nc.SetDeadline(time.Time{})
		go io.WriteString(c.nc, array("EXEC")+array("MULTI")+array("SET", "k", "v")+array("SET", "l", kib(200))+array("EXEC")+array("GET", "large"))
		time.Sleep(3*memoryWaitMax + time.Second)
		c.expectReplies("-EXECABORT", "+OK", "+QUEUED", "-"+notApplied, "-EXECABORT", "-"+notApplied)
		c.expect(":0\r\n", "EXISTS", "k", "l")
	})
}

func TestADeepPipelineSlowsDownOnAFullNode(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		const commands = 3000
		n.fill()
		release, c := n.holdAnswers(), n.dial()
		c.send(strings.Repeat(array("INCR", "n"), commands))
		n.expectWaiters(0)
		if held := n.Bytes(); held > 6*admit.AllowanceMax {
			t.Errorf("the connection holds %d bytes, want at most 6*admit.AllowanceMax", held)
		}
		release()
		for i := range commands {
			c.expectReplies(fmt.Sprintf(":%d\r\n", i+1))
		}
	})
}

// TestADroppedReadKeepsItsPlace drops the response to a read for lack of memory. The write behind the read must not
// overtake it, and must hold no reservation while it waits.
func TestADroppedReadKeepsItsPlace(t *testing.T) {
	for _, ignoresLimit := range []bool{false, true} {
		runOnSmallNode(t, func(t *testing.T, n *smallNode) {
			n.ignoresReplyBytes.Store(ignoresLimit)
			c := n.dial()
			c.expect("+OK\r\n", "SET", "k", kib(1000))
			release := n.holdAnswers()
			c.send(array("GET", "k") + array("SET", "k", kib(100)) + array("STRLEN", "k"))
			time.Sleep(time.Second)
			otherReserved := n.gate.Stats().Free
			free := n.fill()
			release()
			n.expectWaiters(1)
			if reservedBytes := n.gate.Stats().Promised - otherReserved; reservedBytes != 0 {
				t.Errorf("the connection waits with a reservation of %d bytes", reservedBytes)
			}
			free()
			c.expectReplies(bulkOf(kib(1000)), "+OK", ":102400")
		})
	}
}

// TestACrowdOfReadsAsksBeforeItGetsTheValues checks that many reads of a large value wait for memory before they fetch
// the value. They use several shards, because a frame has no reply limit.
func TestACrowdOfReadsAsksBeforeItGetsTheValues(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		n.dial().expect("+OK\r\n", "SET", "k", kib(500))
		free := n.fill()
		var clients []*rawClient
		for i := range 20 {
			clients = append(clients, n.dial())
			clients[i].send(array("MGET", "k", "other"))
		}
		n.expectWaiters(len(clients))
		if bytes := n.deliveredBytes.Load(); bytes > admit.AllowanceMax {
			t.Errorf("%d bytes of responses were fetched while memory was full, want at most admit.AllowanceMax", bytes)
		}
		free()
		for _, c := range clients {
			c.expectReplies("*2\r\n$512000\r\n")
		}
	})
}

// TestAStepWaitsForRoom checks that a command with several steps (see steps.go), here KEYS, waits for the memory of a
// large response.
func TestAStepWaitsForRoom(t *testing.T) {
	for _, ignoresLimit := range []bool{false, true} {
		runOnSmallNode(t, func(t *testing.T, n *smallNode) {
			n.ignoresReplyBytes.Store(ignoresLimit)
			c := n.dial()
			for i := range 10 {
				c.expect("+OK\r\n", "SET", fmt.Sprint("{k}", i, kib(50)), "v")
			}
			free := n.fill()
			c.send(array("KEYS", "*"))
			n.expectWaiters(1)
			free()
			c.expectReplies("*10\r\n")
		})
	}
}

// TestStalledClientsMakeRoom checks that clients that stop reading or sending are disconnected if another client needs
// their memory.
func TestStalledClientsMakeRoom(t *testing.T) {
	for name, stalling := range map[string]struct {
		clients int
		input   string
	}{
		"readers":   {4, strings.Repeat(array("GET", "k"), 8)},
		"uploaders": {4, array("SET", "k", kib(1000))[:900<<10]},
		// These commands are too small for an upload. They get grants, because so many connections have small allowances.
		"senders with grants": {24, array("SET", "k", kib(60))[:50<<10]},
	} {
		t.Run(name, func(t *testing.T) {
			runOnSmallNode(t, func(t *testing.T, n *smallNode) {
				c := n.dial()
				c.expect("+OK\r\n", "SET", "k", kib(1000))
				var clients []*rawClient
				for range stalling.clients {
					clients = append(clients, n.dial())
				}
				time.Sleep(time.Second) // The gate lowers the allowance.
				for _, client := range clients {
					go io.WriteString(client.nc, stalling.input)
				}
				time.Sleep(time.Second)
				c.expect("+OK\r\n", "SET", "k", kib(1500))
				if n.gate.Stats().Evictions == 0 {
					t.Error("no connection was closed")
				}
			})
		})
	}
}

func TestLastingMemoryIsReserved(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		c := n.dial()
		c.send(array("MULTI") + strings.Repeat(array("SET", "k", kib(800)), 6) + array("EXEC"))
		c.expectReplies("+OK", "+QUEUED", "+QUEUED", "+QUEUED", "+QUEUED", "+QUEUED", "-"+errMemoryUsedUp, "-EXECABORT")
		c.do("SUBSCRIBE", "news")
		c.do("UNSUBSCRIBE")
		stats := n.gate.Stats()
		if stats.Standing != connectionBytes {
			t.Errorf("%d bytes are reserved for an idle connection, want connectionBytes", stats.Standing)
		}
		otherOwner := n.gate.Connect(admit.GRPC, "other", nil)
		defer otherOwner.Close()
		if err := otherOwner.ReserveConnection(stats.StandingLimit - stats.Standing); err != nil {
			t.Fatal(err)
		}
		n.dial().expectReplies("-ERR max number of clients reached")
		c.expect("-"+errNoMemory+"\r\n", "SUBSCRIBE", "news")
		c.expect("-"+errMemoryUsedUp+"\r\n", "BLPOP", kib(50), "1")
		c.expect("-"+errMemoryUsedUp+"\r\n", "WATCH", kib(50), kib(51))
		c.send(array("BLPOP", "list", "1") + array("MULTI") + array("SET", "k", "v") + array("EXEC"))
		c.expectReplies("*-1", "+OK", "+QUEUED", "*1")
	})
}

func TestABlockedCommandHoldsNoReservation(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		n.dial().send(array("BLPOP", kib(50), kib(51), "0"))
		time.Sleep(time.Second)
		if reserved, blocked := n.gate.Stats().Promised, n.server.blocked.blockedCount(); reserved != 0 || blocked != 1 {
			t.Errorf("%d clients are blocked, and %d bytes are reserved; want 1 and 0", blocked, reserved)
		}
	})
}

func TestInboxesShareTheirMemory(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		slowReader, fastReader, publisher := n.dial(), n.dial(), n.dial()
		slowReader.do("SUBSCRIBE", "news")
		fastReader.do("SUBSCRIBE", "news")
		for range 32 {
			publisher.do("PUBLISH", "news", kib(256))
			fastReader.expectReplies("*3")
		}
		if got := n.server.Stats().SlowSubscribers; got != 1 {
			t.Errorf("%d subscribers were disconnected, want only the slow one", got)
		}
	})
}

// giveUpOnOneRead lets one client disconnect before it gets its reply. For the server, that is evidence that other
// clients whose input has ended are gone too; see hangup.go.
func (n *smallNode) giveUpOnOneRead() {
	release, c := n.holdAnswers(), n.dial()
	c.send(array("GET", "n"))
	time.Sleep(500 * time.Millisecond)
	c.nc.Close()
	time.Sleep(500 * time.Millisecond)
	release()
	time.Sleep(500 * time.Millisecond)
}

func TestReadsOfClientsThatGaveUpAreDropped(t *testing.T) {
	for _, read := range []string{array("GET", "n"), array("WATCH", "n")} {
		runOnSmallNode(t, func(t *testing.T, n *smallNode) {
			const clients = 3 * doubtfulMax
			n.giveUpOnOneRead()
			release := n.holdAnswers()
			for range clients {
				c := n.dial()
				c.send(read + array("INCR", "n"))
				time.AfterFunc(500*time.Millisecond, func() { c.nc.Close() })
			}
			time.Sleep(600 * time.Millisecond)
			if got := n.gate.Stats().Connections; got != doubtfulMax {
				t.Errorf("the gate still has %d connections, want doubtfulMax", got)
			}
			time.Sleep(requestTimeoutDefault)
			release()
			time.Sleep(time.Second)
			n.dial().expect(bulkOf(fmt.Sprint(clients)), "GET", "n")
		})
	}
}

func TestALargeWriteRunsAfterItsClientHasGone(t *testing.T) {
	command := array("SET", "k", kib(100))
	// earlyBytes is how much of the command arrives before the memory is full.
	for name, earlyBytes := range map[string]int{
		"while it waits for its upload": 0,
		"while it waits for its grant":  len(command) - 1,
	} {
		t.Run(name, func(t *testing.T) {
			runOnSmallNode(t, func(t *testing.T, n *smallNode) {
				c := n.dial()
				c.send(array("SET", "k", "v") + command[:earlyBytes])
				n.expectWaiters(0)
				free := n.fill()
				c.send(command[earlyBytes:])
				n.expectWaiters(1)
				// Close the owner, as a reset of the connection would.
				n.gate.ByTag(admit.Tag(n.lastOwner.Load())).Close()
				n.expectWaiters(1)
				free()
				time.Sleep(time.Second)
				n.dial().expect(":102400\r\n", "STRLEN", "k")
			})
		})
	}
}

func TestAPausedWriteHoldsNoReservation(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		c := n.dial()
		c.expect("+OK\r\n", "CLIENT", "PAUSE", "2000", "WRITE")
		c.send(array("SET", "k", kib(200)))
		time.Sleep(time.Second)
		if reserved := n.gate.Stats().Promised; reserved != 0 {
			t.Errorf("%d bytes are reserved during the pause, want 0", reserved)
		}
		c.expectReplies("+OK")
	})
}

func TestHalfClosedClientsGetTheirReplies(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		for _, test := range []struct {
			clients int
			// pause is the time between a client's command and its half-close. answerDelay is how long the backend
			// delays its responses after the last half-close.
			pause, answerDelay time.Duration
			// othersGiveUp is true if another client has really disconnected shortly before.
			othersGiveUp bool
		}{
			{clients: doubtfulMax, pause: time.Second, answerDelay: time.Minute, othersGiveUp: true},
			{clients: 3 * doubtfulMax, answerDelay: 2 * time.Second, othersGiveUp: true},
			{clients: 5 * doubtfulMax, pause: time.Second, answerDelay: time.Minute},
			{clients: 5 * doubtfulMax, answerDelay: time.Minute},
		} {
			time.Sleep(evidenceTime)
			if test.othersGiveUp {
				n.giveUpOnOneRead()
			}
			release := n.holdAnswers()
			var clients []*rawClient
			for range test.clients {
				c := n.dial()
				c.send(array("GET", "k") + array("WATCH", "k")) // A lone GET gets its reply even if its client counts as gone.
				time.Sleep(test.pause)
				c.nc.(interface{ CloseWrite() error }).CloseWrite()
				clients = append(clients, c)
			}
			time.Sleep(test.answerDelay)
			release()
			for _, c := range clients {
				c.expectReplies("$-1", "+OK")
			}
		}
	})
}

func TestUsageNamesTheClient(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		commands := array("CLIENT", "SETNAME", "batch") + array("SET", "k", "v")
		n.dial().send(commands)
		usage, _ := n.gate.Sample(t.Context(), time.Second)
		want := admit.Usage{Requests: 2, ReceivedBytes: int64(len(commands)), SentBytes: 10, Connections: 1, HeldBytes: connectionBytes}
		if usage[admit.Client{Port: admit.Redis, User: "default", Host: "127.0.0.1", Name: "batch"}] != want {
			t.Errorf("the usage is %+v, want %+v", usage, want)
		}
	})
}

// mixedPipeline returns random reads and writes of one client's keys, with values of all sizes. It also returns the
// expected replies.
func mixedPipeline(random *rand.Rand, client int) (commands, replies string) {
	var in, out strings.Builder
	stored := make(map[string]string)
	get := func(key string) string { return cmp.Or(stored[key], "$-1\r\n") }
	for i := range 60 {
		keyA, keyB := fmt.Sprint(client, random.IntN(4)), fmt.Sprint(client, random.IntN(4))
		switch random.IntN(6) {
		case 0, 1:
			value := fmt.Sprint(i, kib(1<<random.IntN(10)/2))
			stored[keyA] = bulkOf(value)
			in.WriteString(array("SET", keyA, value))
			out.WriteString("+OK\r\n")
		case 2:
			in.WriteString(array("GET", keyA) + array("GET", keyA) + array("GET", keyB))
			out.WriteString(get(keyA) + get(keyA) + get(keyB))
		case 3:
			in.WriteString(array("MGET", keyA, keyB))
			out.WriteString("*2\r\n" + get(keyA) + get(keyB))
		case 4:
			in.WriteString(array("MULTI") + array("GET", keyA) + array("GET", keyB) + array("EXEC"))
			out.WriteString("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n" + get(keyA) + get(keyB))
		case 5:
			in.WriteString(array("PUBLISH", "news", kib(random.IntN(100))))
			out.WriteString(":0\r\n")
		}
	}
	return in.String(), out.String()
}

// TestPipelinesWhileMemoryComesAndGoes lets another port ask for most of the node's memory again and again. The port
// gets the memory only if the connections hold no reservation while they wait.
func TestPipelinesWhileMemoryComesAndGoes(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		random := rand.New(rand.NewPCG(seed, 0))
		n.ignoresReplyBytes.Store(seed%2 == 0)
		var running sync.WaitGroup
		defer running.Wait()
		for client := range 4 {
			c := n.dial()
			commands, want := mixedPipeline(random, client)
			running.Go(func() { io.WriteString(c.nc, commands) })
			running.Go(func() {
				got := make([]byte, len(want))
				if bytesRead, err := io.ReadFull(c.r, got); err != nil || string(got) != want {
					t.Errorf("client %d has other replies than expected: %d of %d bytes, %v", client, bytesRead, len(want), err)
				}
			})
		}
		otherOwner := n.gate.Connect(admit.GRPC, "other", nil)
		defer otherOwner.Close()
		ctx, cancel := context.WithTimeout(t.Context(), memoryWaitMax/2)
		defer cancel()
		for range 20 {
			reservation, err := otherOwner.Take(ctx, smallNodeBytes*5/8)
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Duration(random.IntN(50)) * time.Millisecond)
			reservation.End()
		}
	})
}

func TestAWriteWaitsForTheMemoryOfItsReplyAndKeepsItsPlace(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		c := n.dial()
		n.writeReplyBytes.Store(1 << 20)
		free := n.fill()
		io.WriteString(c.nc, array("INCR", "a")+array("INCR", "a")+array("GET", "a"))
		n.expectWaiters(1)
		free()
		c.expectReplies(":1", ":2", "$1\r\n2")
	})
}

func TestAWriteThatWaitsForItsReplyRunsAfterItsClientHasGone(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		c := n.dial()
		n.writeReplyBytes.Store(1 << 20)
		free := n.fill()
		io.WriteString(c.nc, array("INCR", "a"))
		n.expectWaiters(1)
		n.gate.ByTag(admit.Tag(n.lastOwner.Load())).Close()
		n.expectWaiters(1)
		free()
		c.expectReplies(":1")
	})
}

func TestALargeReportWaitsForMemory(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		c := n.dial()
		free := n.fill()
		io.WriteString(c.nc, array(append([]string{"COMMAND", "INFO"}, slices.Repeat([]string{"client"}, 300)...)...))
		n.expectWaiters(1)
		free()
		c.expectReplies("*300")
	})
}

func TestCompilingWaitsForMemory(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		c := n.dial()
		c.send(array("SCRIPT", "LOAD", strings.Repeat("a=a ", 250_000)))
		c.expectReplies("-OOM")
		other := admit.Claim{Gate: n.gate}
		other.Grant(n.gate.Stats().Free)
		c.send(array("EVAL", "return #{"+strings.Repeat("1,", 10_000)+"}", "0"))
		n.expectWaiters(1)
		other.Release()
		c.expectReplies(":10000")
	})
}

// TestBlockedClientsPauseAfterALargeAnswer checks that a wait queue whose last response was large waits for memory
// before it serves its next client.
func TestBlockedClientsPauseAfterALargeAnswer(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		first, second := n.dial(), n.dial()
		first.send(array("BLPOP", "list", "0"))
		time.Sleep(time.Second)
		second.send(array("BLPOP", "list", "0"))
		time.Sleep(time.Second)
		free := n.fill()
		pusher := n.dial()
		pusher.expect(":1\r\n", "EVAL", "return redis.call('RPUSH', KEYS[1], string.rep('v', 500000))", "1", "list")
		first.expectReplies("*2")
		n.expectWaiters(1)
		free()
		pusher.expect(":1\r\n", "RPUSH", "list", "v")
		second.expectReplies("*2")
	})
}

// TestLargeWritesGoToAGroupFewAtATime fills a group's writeWindow. A large write must wait for room in it, while a
// small write passes.
func TestLargeWritesGoToAGroupFewAtATime(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		c, anonymousOwner := n.dial(), n.gate.Anonymous()
		c.expect("+OK\r\n", "SET", "k", kib(300))
		var leave func()
		for _, window := range n.server.pool.windows.Range {
			leave, _ = anonymousOwner.Enter(t.Context(), &window.(*writeWindow).WriteWindow, smallNodeBytes)
		}
		c.send(array("SET", "k", kib(400)))
		time.Sleep(2 * requestTimeoutDefault)
		n.dial().expect(":307201\r\n", "APPEND", "k", "v")
		leave()
		c.expectReplies("+OK")
	})
}

func TestManyDoubtfulClientsAreDroppedWithoutEvidence(t *testing.T) {
	runOnSmallNode(t, func(t *testing.T, n *smallNode) {
		release := n.holdAnswers()
		for range 2 * unprovenMax {
			c := n.dial()
			c.send(array("GET", "n"))
			time.AfterFunc(500*time.Millisecond, func() { c.nc.Close() })
		}
		time.Sleep(time.Second)
		if got := n.gate.Stats().Connections; got > unprovenMax {
			t.Errorf("the gate still has %d connections, want at most %d", got, unprovenMax)
		}
		release()
		time.Sleep(time.Second)
		if got := n.server.hangups.doubtfulCount.Load(); got != 0 {
			t.Errorf("%d connections are still counted as doubtful", got)
		}
	})
}

// TestASlowClientDoesNotHoldUpOthers transfers a value that takes all free memory while it is processed.
func TestASlowClientDoesNotHoldUpOthers(t *testing.T) {
	const pieces = 20
	value := kib(2000)
	for name, transferPiece := range map[string]func(c *rawClient, i int){
		"upload": func(c *rawClient, i int) {
			command := array("SET", "large", value)
			c.send(command[i*len(command)/pieces : (i+1)*len(command)/pieces])
			if i == pieces-1 {
				c.expectReplies("+OK")
			}
		},
		"download": func(c *rawClient, i int) {
			if i == 0 {
				c.send(array("GET", "large"))
			}
			if _, err := io.CopyN(io.Discard, c.nc, int64(len(value)/pieces)); err != nil {
				c.t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			runOnSmallNode(t, func(t *testing.T, n *smallNode) {
				slow, other := n.dial(), n.dial()
				other.expect("+OK\r\n", "SET", "large", value)
				for i := range pieces {
					transferPiece(slow, i)
					time.Sleep(time.Second / 2)
					began := time.Now()
					if other.expect("+OK\r\n", "SET", "other", kib(100)); time.Since(began) > 10*time.Millisecond {
						t.Fatalf("after piece %d, another client has waited for %v", i, time.Since(began))
					}
				}
			})
		})
	}
}

// TestManyPartialCommandsFinish sends six times the node's memory, in pieces that arrive in turns.
func TestManyPartialCommandsFinish(t *testing.T) {
	mset := []string{"MSET"}
	for i := range 50 {
		mset = append(mset, fmt.Sprint("{k}", i), kib(20))
	}
	for _, command := range []string{array("SET", "k", kib(1000)), array(mset...)} {
		runOnSmallNode(t, func(t *testing.T, n *smallNode) {
			var clients []*rawClient
			for range 100 {
				c := n.dial()
				clients = append(clients, c)
				go func() {
					for piece := range slices.Chunk([]byte(command), 100<<10) {
						c.nc.Write(piece)
						time.Sleep(10 * time.Millisecond)
					}
				}()
			}
			for _, c := range clients {
				c.expectReplies("+OK")
			}
		})
	}
}
