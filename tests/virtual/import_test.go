package virtual

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/importer"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// importing is a cluster, and a master with some counters.
type importing struct {
	t      *testing.T
	c      *nodetest.Cluster
	keys   *client.Client
	master *redisMaster
	temp   string

	acceptLoss bool
	// onNote gets the messages of commands, unless it is nil.
	onNote func(string)
}

func testImport(t *testing.T, nodes int, test func(*importing)) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Found(nodes, cluster.Shape{Shards: 8, Groups: 2})
		s := &importing{t: t, c: c, keys: c.Client(), master: newRedisMaster(), temp: t.TempDir()}
		defer s.master.cut(true)
		for i := range 20 {
			s.master.increment(fmt.Sprint("counter", i))
		}
		test(s)
	})
}

// writer returns a client whose writes pass during an import.
func (s *importing) writer() (*client.Client, error) {
	return client.New(client.Options{Servers: s.c.Servers(), Rand: backup.ImportRand(importer.Name),
		Dialer: &client.GRPCDialer{Options: []grpc.DialOption{s.c.DialOption()}}})
}

// command runs something as flotilla import does, with a client of its own.
func (s *importing) command(do func(*importer.Import) error) error {
	return s.commandThrough(backupNodes{s.c}, do)
}

func (s *importing) commandThrough(nodes backup.Cluster, do func(*importer.Import) error) error {
	keys, err := s.writer()
	if err != nil {
		return err
	}
	defer keys.Close()
	note := func(text string) { s.t.Log(text) }
	if s.onNote != nil {
		note = s.onNote
	}
	return do(importer.New(importer.Options{Nodes: nodes, Client: keys, Temp: s.temp, Note: note, AcceptLoss: s.acceptLoss}))
}

// liveImport is an import that runs beside the test.
type liveImport struct {
	*importer.Import
	t     *testing.T
	kill  func()
	ended chan struct{}
	err   error
}

func (s *importing) start() *liveImport { return s.startThrough(backupNodes{s.c}) }

func (s *importing) startThrough(nodes backup.Cluster) *liveImport {
	ctx, cancel := context.WithCancel(s.t.Context())
	l, made := &liveImport{t: s.t, ended: make(chan struct{})}, make(chan *importer.Import)
	l.kill = func() { cancel(); <-l.ended }
	go func() {
		defer close(l.ended)
		l.err = s.commandThrough(nodes, func(im *importer.Import) error {
			made <- im
			return im.Live(ctx, s.master.server())
		})
	}()
	l.Import = <-made
	s.t.Cleanup(l.kill)
	return l
}

// inStep waits until the import has all that the master has now.
func (l *liveImport) inStep() *liveImport {
	l.t.Helper()
	began := time.Now()
	wait.NoError(l.t, func() error {
		select {
		case <-l.ended:
			return wait.Final(fmt.Errorf("the import has ended: %v", l.err))
		default:
		}
		if s := l.Status(); s.Stage != importer.Following || s.Lag >= time.Since(began) {
			return fmt.Errorf("%+v", s)
		}
		return nil
	})
	return l
}

// ends waits until the import has ended, with an error that has all the texts, or with none if there are none.
func (l *liveImport) ends(texts ...string) {
	l.t.Helper()
	select {
	case <-l.ended:
		failsWith(l.t, l.err, texts...)
	case <-time.After(30 * time.Second):
		l.t.Fatalf("the import still runs: %+v", l.Status())
	}
}

func failsWith(t *testing.T, err error, texts ...string) {
	t.Helper()
	if len(texts) == 0 {
		succeeds(t, err)
	}
	for _, text := range texts {
		if err == nil || !strings.Contains(err.Error(), text) {
			t.Fatalf("want an error with %q, got %v", text, err)
		}
	}
}

func (s *importing) finish(stopped bool) error {
	return s.command(func(im *importer.Import) error { return im.Finish(s.t.Context(), s.master.server(), stopped) })
}

// load raises counters until stop is called.
func (s *importing) load() (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for tick.Sleep(ctx, 40*time.Millisecond) == nil {
			s.master.increment("total", fmt.Sprint("counter", rand.N(20)))
		}
	})
	return func() { cancel(); running.Wait() }
}

// has checks that the cluster is open, and has exactly these keys.
func (s *importing) has(counters map[string]int) {
	s.t.Helper()
	want, got := map[string]string{"open": "yes"}, make(map[string]string)
	s.master.with(func() {
		for key, n := range counters {
			want[key] = fmt.Sprint(n)
		}
	})
	_, err := s.keys.Put(s.t.Context(), "open", []byte("yes"))
	succeeds(s.t, err)
	for item, err := range s.keys.Scan(s.t.Context()) {
		succeeds(s.t, err)
		got[item.Key] = string(item.Value)
	}
	if !maps.Equal(got, want) {
		s.t.Fatalf("the cluster has %v, want %v", got, want)
	}
	_, err = s.keys.Delete(s.t.Context(), "open")
	succeeds(s.t, err)
}

// TestAnImportAppliesEachWriteOnce while importers, links and nodes fail, and the source fails over.
func TestAnImportAppliesEachWriteOnce(t *testing.T) {
	testImport(t, 3, func(s *importing) {
		s.c.Delay(2 * time.Millisecond)
		stop, live := s.load(), s.start().inStep()
		defer stop()
		for round := range 8 {
			time.Sleep(rand.N(200 * time.Millisecond))
			switch round % 4 {
			case 0:
				live.kill()
				live = s.start()
			case 1:
				s.master.cut(false)
			case 2:
				victim := s.c.LeaderOf("flotilla:import")
				s.c.Kill(victim)
				live.inStep()
				s.c.Start(victim)
				s.c.WaitReady(victim)
			case 3:
				s.master.failOver(0)
			}
			live.inStep()
		}
		s.c.Settle()
		began := time.Now()
		succeeds(s.t, s.finish(false))
		if took := time.Since(began); took > time.Second {
			s.t.Errorf("finish took %v", took)
		}
		live.ends()
		if s.has(s.master.counters); s.master.copies != 1 {
			s.t.Errorf("the source has made %d copies", s.master.copies)
		}
	})
}

// TestAnImportKeepsRenewedKeys stops the importer for longer than the margin of the held clock.
func TestAnImportKeepsRenewedKeys(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		soon := func() int64 { return time.Now().Add(10 * time.Second).UnixMilli() }
		live := s.start().inStep()
		s.master.send(fmt.Sprint("SET session 1 PXAT ", soon()))
		live.inStep().kill()
		for range 16 {
			time.Sleep(5 * time.Second)
			s.master.send(fmt.Sprint("PEXPIREAT session ", soon()))
		}
		failsWith(s.t, s.finish(false), "more than 1s behind", "Nothing was changed")
		s.start().inStep()
		succeeds(s.t, s.finish(false))
		s.master.counters["session"] = 1
		s.has(s.master.counters)
	})
}

// TestAnImportStopsBeforeACommandThatFails: all before it is applied, and nothing after it.
func TestAnImportStopsBeforeACommandThatFails(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		live := s.start().inStep()
		s.master.send("SET a 1", "INCR a", "INCR a", "LPUSH a x", "INCR a", "SET b 1")
		live.ends(`"LPUSH" on "a"`, "WRONGTYPE", "flotilla backup abandon import")
		s.start().ends(`"LPUSH" on "a"`)
		if item, err := s.keys.Get(s.t.Context(), "a"); string(item.Value) != "3" {
			s.t.Errorf("a is %q, %v", item.Value, err)
		}
		succeeds(s.t, s.abandon())
		s.has(nil)
		failsWith(s.t, s.finish(false), "no import is under way")
	})
}

// TestAnImportSaysThatItHasMore when a transaction fails, although there was none behind the last one.
func TestAnImportSaysThatItHasMore(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		live := s.start().inStep()
		s.master.send("LPUSH counter0 x")
		live.ends("WRONGTYPE")
		item, err := s.keys.Get(s.t.Context(), backup.ImportKey)
		if !bytes.Contains(item.Value, []byte(`"more":true`)) {
			s.t.Errorf("the position is %s, %v", item.Value, err)
		}
	})
}

// TestAnImportFetchesNoPages: writes to large collections of other groups take only the round trips of a transaction.
func TestAnImportFetchesNoPages(t *testing.T) {
	testImport(t, 3, func(s *importing) {
		const sets, members, delay = 8, 1000, 50 * time.Millisecond
		live, long := s.start().inStep(), strings.Repeat("m", 20)
		apply := func(command func(i int) string) time.Duration {
			want := live.Status().Commands + sets
			s.master.send("MULTI")
			for i := range sets {
				s.master.send(command(i))
			}
			s.master.send("EXEC")
			began := time.Now()
			for live.Status().Commands < want && time.Since(began) < time.Minute {
				time.Sleep(delay / 2)
			}
			return time.Since(began)
		}
		apply(func(i int) string {
			var add strings.Builder
			for n := range members {
				fmt.Fprint(&add, " ", n, " ", long, n)
			}
			return fmt.Sprint("ZADD z", i, add.String())
		})
		s.c.Delay(delay)
		blind := apply(func(i int) string { return fmt.Sprint("SET {z", i, "} v") })
		paged := apply(func(i int) string { return fmt.Sprint("ZINCRBY z", i, " 500 ", long, 7) })
		if s.t.Log(blind, paged); paged > 16*delay { // the transaction takes 12, and with a fetch 20
			s.t.Errorf("ZINCRBY takes %v, and SET %v", paged, blind)
		}
		s.c.Delay(0)
	})
}

func TestADamagedImportLeavesAnEmptyCluster(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		for want, spoil := range map[string]func([]byte) []byte{
			"the copy broke off":    func(b []byte) []byte { return append(b[:len(b)/2], hangUp...) },
			"its checksum is wrong": func(b []byte) []byte { return append(b[:len(b)-1], 1) },
			"Flotilla cannot store": func(b []byte) []byte {
				return bytes.Replace(b, []byte("\x00\x08counter0"), []byte("\xfe\x10\x00\x06counte"), 1)
			},
		} {
			s.master.with(func() { s.master.spoil = spoil })
			s.start().ends(want, "The cluster is open, and has no keys")
			s.has(nil)
		}
		s.master.with(func() { s.master.spoil = nil })
		live := s.start().inStep()
		s.master.with(func() { s.master.stream = append(s.master.stream, "*1\r\n$1\r\nabcdef"...) })
		live.ends("is damaged", "The cluster is open, and has no keys")
		s.has(nil)
	})
}

func TestAFileIsImported(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		file := s.master.file()
		failsWith(s.t, s.importFiles(file[:len(file)-20]), "damaged or cut off")
		failsWith(s.t, s.importFiles(nil), "not an RDB file")
		s.has(nil)
		expired := "REDIS0010\xfc\x01\x00\x00\x00\x00\x00\x00\x00\x00\x03old\x011"
		succeeds(s.t, s.importFiles(append([]byte(expired), file[9:]...)))
		s.has(s.master.counters)
		failsWith(s.t, s.importFiles(file), "has keys")
		s.has(s.master.counters)
	})
}

// TestAnImportCopiesAgain if the source cannot continue, but never from a source that has lost its data.
func TestAnImportCopiesAgain(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		overrun := func() {
			s.master.cut(true)
			s.master.increment("total")
			s.master.with(func() { s.master.first, s.master.down = len(s.master.stream), false })
		}
		live := s.start().inStep()
		s.master.increment("total")
		shared := len(s.master.stream)
		for _, command := range []string{"PING", "PUBLISH news hello", "REPLCONF GETACK *"} {
			s.master.send(command)
			live.inStep()
		}
		s.master.failOver(len(s.master.stream) - shared) // The new master lacks no write.
		live.inStep()
		overrun()
		if live.inStep(); s.master.copies != 3 {
			s.t.Errorf("the source has made %d copies", s.master.copies)
		}
		overrun()
		live.ends("repl-backlog-size 256mb", "run the command again")
		live = s.start().inStep()
		s.master.with(func() { s.master.id, s.master.oldID = strings.Repeat("z", 40), ""; s.master.hangUp() })
		live.ends("has not got the history")
		failsWith(s.t, s.finish(false), "has not got the history")
		failsWith(s.t, s.finish(true), "it has keys", "--accept-loss")
		s.accepting().finishWithLoss(true)
		if s.has(s.master.counters); s.master.setting != "0" {
			s.t.Error("the source was changed")
		}
	})
}

// TestOneOfTwoImportersEnds, whether the other one begins during its copy or later.
func TestOneOfTwoImportersEnds(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		s.c.Delay(time.Millisecond)
		defer s.load()()
		first := s.start()
		time.Sleep(rand.N(100 * time.Millisecond))
		second := s.start()
		select {
		case <-first.ended:
		case <-second.ended:
			first, second = second, first
		}
		first.ends("another flotilla import has taken over")
		third := s.start()
		select {
		case <-second.ended:
		case <-third.ended:
			third = second
		}
		third.inStep()
		succeeds(s.t, s.finish(false))
		s.has(s.master.counters)
	})
}

// TestAFailedFinishLetsTheSourceWrite: the link fails just when the source has begun to refuse writes.
func TestAFailedFinishLetsTheSourceWrite(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		live := s.start().inStep()
		s.master.with(func() {
			s.master.onSet = func() { s.master.stream = append(s.master.stream, "*1\r\n"...) } // never complete
		})
		failsWith(s.t, s.finish(false), "more than 10s behind", "has its earlier settings")
		if _, err := s.keys.Put(s.t.Context(), "k", nil); err == nil || s.master.setting != "0" {
			s.t.Errorf("the cluster takes writes (%v), or the source does not (%s)", err, s.master.setting)
		}
		live.kill()
	})
}

// TestAFenceStopsAnOlderImporter: what it still sends must not reach the keys of its successor.
func TestAFenceStopsAnOlderImporter(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		ctx := s.t.Context()
		older, err := backup.CloseForImport(ctx, backupNodes{s.c}, importer.Name, 1)
		succeeds(s.t, err)
		older.Outrank(0)
		succeeds(s.t, older.Clear(ctx))
		s.start().inStep()
		for range 4 { // its rounds rise
			failsWith(s.t, older.Clear(ctx), "another process has taken over")
		}
		succeeds(s.t, s.finish(false))
		s.has(s.master.counters)
	})
}

// watchedNodes tells a test of the requests of an abandon.
type watchedNodes struct {
	backupNodes
	grpc.ClientConnInterface
	afterClear func() // of a shard
	beforeOpen func() // of a group
}

func (n watchedNodes) Conn(addr string) (_ grpc.ClientConnInterface, err error) {
	n.ClientConnInterface, err = n.backupNodes.Conn(addr)
	return n, err
}

func (n watchedNodes) Invoke(ctx context.Context, method string, in, out any, options ...grpc.CallOption) error {
	if step, _ := in.(*flotillav1.CloseRequest); step.GetStep() == flotillav1.CloseRequest_OPEN_CLEARED {
		n.beforeOpen()
	}
	err := n.ClientConnInterface.Invoke(ctx, method, in, out, options...)
	if load, _ := in.(*flotillav1.LoadRequest); load.GetClear() {
		n.afterClear()
	}
	return err
}

func (s *importing) abandon() error {
	return backup.Abandon(s.t.Context(), importer.Name, backupNodes{s.c})
}

// TestAnImportAfterHalfAnAbandonHasAllKeys, wherever that broke off.
func TestAnImportAfterHalfAnAbandonHasAllKeys(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		s.start().inStep().kill()
		deletes := func(q any) bool { return isClear(q) || isStep(flotillav1.CloseRequest_OPEN_CLEARED)(q) }
		for _, n := range []int{2, 6, 10} { // there are 8 shards, and 2 groups
			ctx, cancel := context.WithCancel(s.t.Context())
			nodes, _ := s.pausedAt(n, deletes, func() { time.Sleep(time.Second); cancel() })
			failsWith(s.t, backup.Abandon(ctx, importer.Name, nodes), "cancel")
			cancel()
			s.start().inStep().kill()
			for key := range s.master.counters {
				_, err := s.keys.Get(s.t.Context(), key)
				succeeds(s.t, err)
			}
		}
		s.start().inStep()
		succeeds(s.t, s.finish(false))
		s.has(s.master.counters)
		_, err := s.keys.Put(s.t.Context(), backup.ImportKey, []byte("{}"))
		succeeds(s.t, err)
		s.start().ends("an earlier import has left")
	})
}

func TestAnAbandonedImportLeavesNoKeys(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		defer s.load()()
		live := s.start().inStep()
		slow := watchedNodes{backupNodes: backupNodes{s.c}, afterClear: func() { time.Sleep(200 * time.Millisecond) }}
		slow.beforeOpen = func() {
			for item, err := range s.keys.Scan(s.t.Context()) {
				s.t.Errorf("a group opens, and the cluster has %q (%v)", item.Key, err)
			}
		}
		succeeds(s.t, backup.Abandon(s.t.Context(), importer.Name, slow))
		<-live.ended
		s.has(nil)
	})
}

// TestFinishWaitsForASlowImporter, whose temporary files have the only copy of the last writes.
func TestFinishWaitsForASlowImporter(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		s.start().inStep().kill()
		s.master.cut(true)
		keys, err := s.writer()
		succeeds(s.t, err)
		defer keys.Close()
		for _, commitTakes := range []time.Duration{11 * time.Second, 23 * time.Second} {
			finished := make(chan error, 1)
			go func() { finished <- s.finish(true) }()
			time.Sleep(commitTakes)
			_, err := keys.Put(s.t.Context(), backup.ImportKey, []byte(`{"id":"a","masters":1,"more":true}`))
			succeeds(s.t, err)
			failsWith(s.t, <-finished, "still applies commands")
		}
	})
}

// TestAnImportKeepsItsKeysIfTheSourceStartsFromAnOldFile, which looks much like a failover.
func TestAnImportKeepsItsKeysIfTheSourceStartsFromAnOldFile(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		live := s.start().inStep()
		s.master.send("SET late 1")
		live.inStep()
		s.master.with(func() { s.master.uptime = 0 })
		s.master.failOver(len("*3\r\n$3\r\nSET\r\n$4\r\nlate\r\n$1\r\n1\r\n"))
		live.ends("it was restarted")
		s.start().ends("it was restarted")
		succeeds(s.t, s.finish(true))
		s.master.counters["late"] = 1
		s.has(s.master.counters)
	})
}

// TestFinishNoticesAnAbandon that comes when it has seen the last write arrive.
func TestFinishNoticesAnAbandon(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		s.start().inStep().kill()
		s.master.cut(true)
		finished := make(chan error, 1)
		note := func(text string) {
			if strings.Contains(text, "has the writes up to") {
				finished <- s.abandon()
			}
		}
		keys, err := s.writer()
		succeeds(s.t, err)
		defer keys.Close()
		im := importer.New(importer.Options{Nodes: backupNodes{s.c}, Client: keys, Note: note})
		failsWith(s.t, im.Finish(s.t.Context(), s.master.server(), true), "the import was abandoned")
		succeeds(s.t, <-finished)
	})
}

// TestAFailedFinishDoesNotUndoAnotherOne, which has sealed the position. Nor does a later one trust the source.
func TestAFailedFinishDoesNotUndoAnotherOne(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		s.start().inStep().kill()
		s.master.with(func() { s.master.onSet = func() { s.master.propagate("PING") } })
		finished := make(chan error, 1)
		go func() { finished <- s.finish(false) }()
		time.Sleep(2 * time.Second)
		keys, err := s.writer()
		succeeds(s.t, err)
		defer keys.Close()
		_, err = keys.Txn().Then(client.AppendOp(backup.ImportKey, []byte(" sealed"))).Commit(s.t.Context())
		succeeds(s.t, err)
		if failsWith(s.t, <-finished, "by another command"); s.master.setting != "99" {
			s.t.Error("the source takes writes")
		}
		s.master.with(func() { s.master.setting = "0" })
		failsWith(s.t, s.finish(false), "the cluster is open", "takes writes")
		s.has(s.master.counters)
	})
}
