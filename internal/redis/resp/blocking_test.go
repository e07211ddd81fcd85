package resp

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// keyWatchers holds the callbacks that the model calls when a key changes.
type keyWatchers struct {
	mu    sync.Mutex
	byKey map[string]map[*func()]struct{}
}

// Follow implements Changes.
func (f *keyWatchers) Follow(ctx context.Context, key []byte, changed func()) error {
	f.mu.Lock()
	if f.byKey == nil {
		f.byKey = make(map[string]map[*func()]struct{})
	}
	if f.byKey[string(key)] == nil {
		f.byKey[string(key)] = make(map[*func()]struct{})
	}
	f.byKey[string(key)][&changed] = struct{}{}
	f.mu.Unlock()
	changed()
	<-ctx.Done()
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.byKey[string(key)], &changed)
	return ctx.Err()
}

func (f *keyWatchers) notify(keys [][]byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, key := range keys {
		for changed := range f.byKey[string(key)] {
			(*changed)()
		}
	}
}

// blockingScripts lists scenarios whose replies must match those of Redis. Client b sends the command in setup. Then
// client a sends the one in blocking, and client b sends those in waking. There, "ID" stands for the ID of client a.
var blockingScripts = []struct{ setup, blocking, waking string }{
	{"", "blpop k 0", "rpush k 1 2"},
	{"", "brpop none k none 0", "rpush k 1 2"},
	{"", "blpop k k 0", "rpush k 1"},
	{"", "blpop k 0", "zadd k 1 m; set k x; lpush k a; del k; lpush k b"},
	{"", "blmove k to left right 0", "lpush k a"},
	{"", "brpoplpush k to 0", "lpush k a"},
	{"", "brpoplpush k k 0", "lpush k a b"},
	{"", "blmpop 0 2 none k left count 5", "rpush k 1 2 3"},
	{"", "bzpopmin k 0", "zadd k 2 b 1 a"},
	{"", "bzpopmax none k 0", "zadd k 2 b 1 a"},
	{"", "bzmpop 0 1 k min", "zadd k 2 b 1 a"},
	{"", "xread block 0 streams k $", "xadd k 5-1 f v"},
	{"", "xread block 0 count 1 streams none k 0 4", "xadd k 3-1 f v; xadd k 5-1 f v"},
	{"", "blpop k 0.01", ""},
	{"", "blmove k to left right 0.01", ""},
	{"", "xread block 10 streams k $", ""},
	{"", "bzpopmin k 0", "client unblock ID"},
	{"", "bzpopmin k 0", "client unblock ID error"},

	// These scripts create the key in other ways.
	{"", "blpop k 0", "multi; rpush k 1; lpop k; exec; rpush k 2"},
	{"", "blpop k 0", "eval return<sp>redis.call('rpush',KEYS[1],'x') 1 k"},
	{"", "blpop k 0", "rpush other a; rename other k"},
	{"", "blpop k 0", "rpush other a; copy other k"},
	{"", "blpop k 0", "rpush other b a; sort other alpha store k"},
	{"", "blpop k 0", "rpush other a; eval return<sp>redis.call('restore',KEYS[1],0,redis.call('dump',KEYS[2])) 2 k other"},
	{"", "blpop k 0", "set k x; multi; del k; rpush k 1; exec"},
	{"", "blpop k 0", "zadd other 1 a; rename other k; client unblock ID"},
	{"", "bzpopmin k 0", "zadd other 1 a; zunionstore k 1 other"},
	{"", "bzpopmin k 0", "geoadd k 1 2 a"},
	{"", "blpop k 0", "set k x; flushall; rpush k 1"},

	// These scripts use keys of the wrong type.
	{"", "blpop k 0", "set k x; client unblock ID"},
	{"", "brpoplpush k to 0", "set to x; lpush k a"},
	{"", "blmove k to left right 0", "set to x; rpush k a b"},
	{"", "blmove k to left right 0", "set k x; set to x; client unblock ID"},
	{"", "blpop other k 0", "set other x; rpush k 1"},
	{"", "bzmpop 0 2 other k max", "set other x; zadd k 1 a"},
	{"", "xread block 0 streams other k 0 0", "set other x; xadd k 1-1 f v"},
	{"set k x", "blpop k 0", ""},
	{"set to x", "blmove k to left right 0.01", ""},

	// If a transaction writes several of the keys, the first write serves the client.
	{"", "blpop k other 0", "multi; rpush other 1; rpush k 2; exec"},

	// These scripts use streams.
	{"xadd k 5-1 f v", "xread block 0 streams k $", "del k; xadd k 4-1 f v; xadd k 6-1 f v"},
	{"xadd k 5-1 f v", "xread block 0 streams k $", "set k x; del k; xadd k 6-1 f v"},
	{"xgroup create k g $ mkstream", "xreadgroup group g c block 0 streams k >", "xadd k 1-1 f v"},
	{"xgroup create k g $ mkstream", "xreadgroup group g c block 0 noack streams k >", "xadd k 1-1 f v"},
	{"xgroup create k g $ mkstream", "xreadgroup group g c block 0 streams k >", "xgroup destroy k g"},
	{"xgroup create k g $ mkstream", "xreadgroup group g c block 0 streams k >", "del k"},
	{"xgroup create k g $ mkstream", "xreadgroup group g c block 0 streams k >", "set k x"},
	{"xgroup create k g $ mkstream", "xreadgroup group g c block 0 streams k >", "rename k other"},
	{"xgroup create k g $ mkstream", "xreadgroup group g c block 0 streams k >", "xadd other 1-1 f v; rename other k"},
	{"", "xreadgroup group g c block 0 streams k >", ""},
}

// runBlockingScript runs a script, and returns the replies of both clients.
func runBlockingScript(t *testing.T, addr, setup, blocking, waking string, resp3 bool) (got []string) {
	clients := newPair(t, addr, resp3)
	clients["b"].do("flushall")
	if setup != "" {
		got = append(got, clients["b"].do(scriptLine(setup)...))
	}
	id := strings.Trim(clients["a"].do("client", "id"), ":\r\n")
	clients["a"].send(array(scriptLine(blocking)...) + array("ping"))
	if waking != "" {
		wait.For(t, "the client is blocked", func() bool { return strings.Contains(clients["b"].do("info", "clients"), "blocked_clients:1") })
	}
	for _, line := range strings.Split(waking, "; ") {
		if waking != "" {
			got = append(got, clients["b"].do(scriptLine(strings.ReplaceAll(line, "ID", id))...))
		}
	}
	got = append(got, clients["a"].reply(), clients["a"].reply())
	if strings.HasPrefix(blocking, "xreadgroup") {
		got = append(got, clients["b"].do("xpending", "k", "g"))
	}
	return append(got, clients["b"].do("lrange", "k", "0", "-1"), clients["b"].do("lrange", "to", "0", "-1"))
}

func TestBlockingAsRedis(t *testing.T) {
	redis := startRedis(t)
	s, _ := startModel(t, 16, nil)
	for _, script := range blockingScripts {
		t.Run(script.blocking+" | "+script.waking, func(t *testing.T) {
			for _, resp3 := range []bool{false, true} {
				want := runBlockingScript(t, redis, script.setup, script.blocking, script.waking, resp3)
				if got := runBlockingScript(t, s.Addr().String(), script.setup, script.blocking, script.waking, resp3); fmt.Sprintf("%q", got) != fmt.Sprintf("%q", want) {
					t.Errorf("\n ours: %q\nRedis: %q", got, want)
				}
			}
		})
	}
}

// TestFirstComeFirstServed blocks several clients on one key. Each gets one value, in the order of their arrival. No
// value goes to a client that has disconnected.
func TestFirstComeFirstServed(t *testing.T) {
	s, _ := startModel(t, 16, nil)
	pusher := dial(t, s.Addr().String())
	clients := make([]*rawClient, 6)
	for i := range clients {
		clients[i] = dial(t, s.Addr().String())
		clients[i].send(array("BLPOP", "k", "0"))
		wait.For(t, "the client is blocked", func() bool { return s.blocked.blockedCount() == i+1 })
	}
	clients[1].nc.Close()
	clients[3].nc.Close()
	wait.For(t, "lost clients are noticed", func() bool { return s.blocked.blockedCount() == 4 })
	pusher.expect(":4\r\n", "RPUSH", "k", "0", "2", "4", "5")
	for _, i := range []int{0, 2, 4, 5} {
		if got, want := clients[i].reply(), fmt.Sprintf("*2\r\n$1\r\nk\r\n$1\r\n%d\r\n", i); got != want {
			t.Errorf("client %d got %q, want %q", i, got, want)
		}
	}
	pusher.expect(":0\r\n", "EXISTS", "k")
}

// TestWorkersTakeTurns checks that a new entry goes to the consumer that has waited longest. An entry costs only a
// few requests, regardless of the number of consumers.
func TestWorkersTakeTurns(t *testing.T) {
	const workers = 20
	s, m := startModel(t, 16, nil)
	adder := dial(t, s.Addr().String())
	adder.expect("+OK\r\n", "XGROUP", "CREATE", "k", "g", "$", "MKSTREAM")
	clients := make([]*rawClient, workers)
	block := func(i, blockedCount int) {
		clients[i].send(array("XREADGROUP", "GROUP", "g", fmt.Sprint(i), "COUNT", "1", "BLOCK", "0", "STREAMS", "k", ">"))
		wait.For(t, "the worker is blocked", func() bool { return s.blocked.blockedCount() == blockedCount })
	}
	for i := range clients {
		clients[i] = dial(t, s.Addr().String())
		block(i, i+1)
	}
	m.mu.Lock()
	requestsBefore := m.requests
	m.mu.Unlock()
	for n := range 2 * workers {
		adder.do("XADD", "k", "*", "n", fmt.Sprint(n))
		if got := clients[n%workers].reply(); !strings.Contains(got, fmt.Sprintf("\r\n%d\r\n", n)) {
			t.Fatalf("the worker whose turn it was got %q, want entry %d", got, n)
		}
		block(n%workers, workers)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	// The limit allows for a few polls.
	if requestCount := m.requests - requestsBefore; requestCount > 5*2*workers+10 {
		t.Errorf("%d requests for %d entries, want at most about five per entry", requestCount, 2*workers)
	}
}

// TestNewcomersComeLast checks that the request for a newly blocked client also has the commands of the first clients
// in the queue, so that the new client cannot overtake them.
func TestNewcomersComeLast(t *testing.T) {
	q := &waitQueue{changes: 1, width: widthMin}
	for i := range widthMin + 3 {
		w := &waiter{conn: new(conn), call: waitingCall{cmd: catalog.FindAtLeader([][]byte{[]byte("blpop")}), competitionKey: "list"}}
		w.isNewcomer = i == widthMin+2
		w.entries = []*queueEntry{{waiter: w, queue: q, seenChanges: 1}}
		q.entries = append(q.entries, w.entries...)
	}
	want := append(slices.Clone(q.entries[:widthMin]), q.entries[widthMin+2])
	if chosen := q.chooseClients(false /* wantsReaders */); !slices.Equal(chosen, want) {
		t.Errorf("%d clients are chosen, want %d", len(chosen), len(want))
	}
}

// TestWaitingWithoutChanges checks that the server polls the keys of blocked clients if Options.Changes is not set.
func TestWaitingWithoutChanges(t *testing.T) {
	s, _ := startModel(t, 16, func(o *Options) { o.Changes = nil })
	c := dial(t, s.Addr().String())
	c.send(array("BLPOP", "k", "0"))
	wait.For(t, "the client is blocked", func() bool { return s.blocked.blockedCount() == 1 })
	dial(t, s.Addr().String()).expect(":1\r\n", "RPUSH", "k", "v")
	if got := c.reply(); got != "*2\r\n$1\r\nk\r\n$1\r\nv\r\n" {
		t.Errorf("BLPOP got %q, want the pushed element", got)
	}
}

// TestPolledStreams checks that a poll finds a new entry, and wakes no client while there is none.
func TestPolledStreams(t *testing.T) {
	s, _ := startModel(t, 16, func(o *Options) { o.Changes = nil })
	adder, reader := dial(t, s.Addr().String()), dial(t, s.Addr().String())
	adder.expect("$3\r\n1-1\r\n", "XADD", "k", "1-1", "f", "v")
	reader.send(array("XREAD", "BLOCK", "0", "STREAMS", "k", "$"))
	queueState := func() (n, pollHash uint64) {
		s.blocked.mu.Lock()
		defer s.blocked.mu.Unlock()
		if q := s.blocked.byKey["k"]; q != nil {
			return q.changes, q.pollHash
		}
		return 0, 0
	}
	wait.For(t, "the key was polled", func() bool { _, pollHash := queueState(); return pollHash != 0 })
	changesBefore, _ := queueState()
	time.Sleep(3 * pollPause)
	if changesAfter, _ := queueState(); changesAfter != changesBefore {
		t.Errorf("the clients were woken %d times, and nothing has changed", changesAfter-changesBefore)
	}
	adder.expect("$3\r\n2-1\r\n", "XADD", "k", "2-1", "f", "v")
	if got := reader.reply(); !strings.Contains(got, "2-1") {
		t.Errorf("the client got %q, want the entry 2-1", got)
	}
}

// silentChanges implements Changes, but never reports a change after the initial call.
type silentChanges struct{}

func (silentChanges) Follow(ctx context.Context, _ []byte, changed func()) error {
	changed()
	<-ctx.Done()
	return ctx.Err()
}

// TestNoClientWaitsForEver checks that the periodic poll of all keys finds a change that was not reported.
func TestNoClientWaitsForEver(t *testing.T) {
	s, _ := startModel(t, 16, func(o *Options) { o.Changes = silentChanges{} })
	c := dial(t, s.Addr().String())
	c.send(array("BLPOP", "k", "0"))
	wait.For(t, "the key is watched", func() bool {
		s.blocked.mu.Lock()
		defer s.blocked.mu.Unlock()
		q := s.blocked.byKey["k"]
		return q != nil && q.isWatched && q.call == nil && s.blocked.poll.callsInFlight == 0
	})
	dial(t, s.Addr().String()).expect(":1\r\n", "RPUSH", "k", "v")
	s.blocked.update(func() {
		// Pretend that checkPause has passed.
		s.blocked.poll.lastFullPollAt = time.Time{}
		s.blocked.pollNow()
	})
	if got := c.reply(); got != "*2\r\n$1\r\nk\r\n$1\r\nv\r\n" {
		t.Errorf("BLPOP got %q, want the pushed element", got)
	}
}

// TestClosingEndsWaits checks that a closing server does not wait for blocked clients. Those without a timeout do not
// expect a null reply, so they get none. Their earlier commands are answered, and their later ones do not run.
func TestClosingEndsWaits(t *testing.T) {
	forms := []string{
		"BLPOP k T", "BRPOP k T", "BLMPOP T 1 k LEFT", "BLMOVE k to LEFT LEFT T", "BRPOPLPUSH k to T", "BZPOPMIN k T",
		"BZPOPMAX k T", "BZMPOP T 1 k MIN", "XREAD BLOCK T STREAMS s $", "XREADGROUP GROUP g c BLOCK T STREAMS s >",
		"ONCE idT 60 BLPOP k T",
	}
	s, _ := startModel(t, 1, nil)
	dial(t, s.Addr().String()).expect("+OK\r\n", "XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
	wants := map[string]string{"0": "+PONG\r\n", "1000000": "+PONG\r\n*-1\r\n+PONG\r\n"}
	var clients sync.WaitGroup
	defer clients.Wait()
	for timeout, want := range wants {
		for _, form := range forms {
			args := strings.Fields(strings.NewReplacer(" T", " "+timeout, "idT", "id"+timeout).Replace(form))
			c := dial(t, s.Addr().String())
			c.send(array("PING") + array(args...) + array("PING"))
			clients.Go(func() {
				defer c.nc.Close()
				if got, err := io.ReadAll(c.nc); string(got) != want || err != nil {
					t.Errorf("%s between two PINGs got %q (%v), want %q", args, got, err, want)
				}
			})
		}
	}
	wait.For(t, "the clients are blocked", func() bool { return s.blocked.blockedCount() == len(wants)*len(forms) })
	ctx, cancel := context.WithTimeout(context.Background(), testDeadline)
	defer cancel()
	if err := s.Close(ctx); err != nil {
		t.Error(err)
	}
}

// TestBlockingClientsHearNoOutage checks that a blocking pop is retried during an outage, because the workers of job
// queues exit if they get an error.
func TestBlockingClientsHearNoOutage(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, m := startModel(t, 16, func(o *Options) { o.RequestTimeout = 10 * time.Millisecond })
		failWith := func(code flotillav1.Code, times int32) {
			m.mu.Lock()
			defer m.mu.Unlock()
			var callCount atomic.Int32
			m.fail = func(*flotillav1.Request) (*flotillav1.Response, error) {
				if callCount.Add(1) > times {
					return nil, nil
				}
				return &flotillav1.Response{Code: code}, nil
			}
		}
		c, pusher := dial(t, s.Addr().String()), dial(t, s.Addr().String())
		pusher.expect(":1\r\n", "RPUSH", "k", "1")
		failWith(flotillav1.Code_NO_QUORUM, 3)
		c.expect("*2\r\n$1\r\nk\r\n$1\r\n1\r\n", "BLPOP", "k", "0")

		failWith(flotillav1.Code_UNKNOWN, 1)
		c.send(array("BLPOP", "k", "0"))
		if b, err := io.ReadAll(c.nc); err != nil || strings.Contains(string(b), "*2") {
			t.Errorf("a client whose pop may have taken something reads %q, %v; want a closed connection", b, err)
		}
	})
}

// TestNoElementForAClientThatIsGone checks that the command of a disconnected client does not run, even if its reader
// has not noticed yet.
func TestNoElementForAClientThatIsGone(t *testing.T) {
	lost := make(chan struct{})
	close(lost)
	blpop := waitingCall{cmd: catalog.FindAtLeader([][]byte{[]byte("blpop")}), competitionKey: "list"}
	q := &waitQueue{changes: 1, width: widthMin}
	for _, lost := range []chan struct{}{lost, nil} {
		w := &waiter{conn: new(conn), call: blpop, disconnected: lost}
		w.entries = []*queueEntry{{waiter: w, queue: q}}
		q.entries = append(q.entries, w.entries...)
	}
	if chosen := q.chooseClients(false /* wantsReaders */); len(chosen) != 1 || chosen[0] != q.entries[1] {
		t.Errorf("%d clients are chosen, want only the connected one", len(chosen))
	}
}

// TestABlockedClientsConnectionEndsAtOnceOnDisconnect lets a blocked client time out while its first request waits for
// a slow node. The client then disconnects, and its connection must end at once.
func TestABlockedClientsConnectionEndsAtOnceOnDisconnect(t *testing.T) {
	s, m := startModel(t, 16, nil)
	first, second := dial(t, s.Addr().String()), dial(t, s.Addr().String())
	first.send(array("BLPOP", "k", "0"))
	wait.For(t, "the first client is blocked", func() bool { return s.blocked.blockedCount() == 1 })
	hold := make(chan struct{})
	m.mu.Lock()
	m.hold = hold
	m.mu.Unlock()
	defer close(hold)
	second.send(array("BLPOP", "k", "0.001"))
	wait.For(t, "the second client's timeout is over", func() bool {
		s.blocked.mu.Lock()
		defer s.blocked.mu.Unlock()
		q := s.blocked.byKey["k"]
		return len(q.entries) == 2 && q.entries[1].state == waiterLeaving
	})
	second.nc.Close()
	wait.For(t, "the second client has left", func() bool { return s.Stats().Clients == 1 })
}

// TestTheSlowLogExcludesTimeSpentBlocked checks that the slow log measures a blocking command from the moment its
// element is available.
func TestTheSlowLogExcludesTimeSpentBlocked(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, _ := startModel(t, 16, nil)
		c, pusher := dial(t, s.Addr().String()), dial(t, s.Addr().String())
		pusher.expect("+OK\r\n", "CONFIG", "SET", "slowlog-log-slower-than", "0")
		c.send(array("BLPOP", "k", "0"))
		wait.For(t, "the client is blocked", func() bool { return s.blocked.blockedCount() == 1 })
		blockedAt := time.Now()
		wait.For(t, "the client has waited", func() bool { return time.Since(blockedAt) > 50*time.Millisecond })
		pushedAt := time.Now()
		pusher.expect(":1\r\n", "RPUSH", "k", "v")
		c.reply()
		limit := time.Since(pushedAt)
		entries, _ := s.stats.slowLog.Items()
		for _, e := range entries {
			if e.call.cmd.Name == "blpop" && e.latency > limit {
				t.Errorf("BLPOP took %v, but got its element within %v", e.latency, limit)
			}
		}
	})
}
