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
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/importer"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// importFixture is a cluster, and a fake Redis master with some counters to import.
type importFixture struct {
	t       *testing.T
	c       *nodetest.Cluster
	kv      *client.Client
	master  *redisMaster
	tempDir string

	// acceptLoss makes the import commands run with --accept-loss.
	acceptLoss bool
	rewrite    importer.Rewrite
	// onNote, if not nil, receives the messages that import commands print.
	onNote func(string)
}

func testImport(t *testing.T, nodes int, test func(*importFixture)) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(nodes, cluster.Shape{Shards: 8, Groups: 2})
		s := &importFixture{t: t, c: c, kv: c.Client(), master: newRedisMaster(), tempDir: t.TempDir()}
		defer s.master.disconnect(true /* stayDown */)
		for i := range 20 {
			s.master.increment(fmt.Sprint("counter", i))
		}
		test(s)
	})
}

// newWriter returns a client that may write during an import.
func (s *importFixture) newWriter() (*client.Client, error) {
	return client.New(client.Options{Servers: s.c.Servers(), Rand: backup.ImportRand(importer.Name),
		Dialer: &client.GRPCDialer{Options: []grpc.DialOption{s.c.DialOption()}}})
}

// runCommand calls the function action with a new importer that has its own client, as "flotilla import" would.
func (s *importFixture) runCommand(action func(*importer.Import) error) error {
	return s.runCommandThrough(backupNodes{s.c}, action)
}

// runCommandThrough is like runCommand, but reaches the cluster through nodes, which may intercept requests.
func (s *importFixture) runCommandThrough(nodes backup.Cluster, action func(*importer.Import) error) error {
	writer, err := s.newWriter()
	if err != nil {
		return err
	}
	defer writer.Close()
	note := func(text string) { s.t.Log(text) }
	if s.onNote != nil {
		note = s.onNote
	}
	return action(importer.New(importer.Options{Nodes: nodes, Client: writer, TempDir: s.tempDir, Log: note, AcceptLoss: s.acceptLoss, Rewrite: s.rewrite}))
}

// liveImport is an import that runs in the background.
type liveImport struct {
	*importer.Import
	t     *testing.T
	kill  func()
	ended chan struct{}
	err   error
}

func (s *importFixture) start() *liveImport { return s.startThrough(backupNodes{s.c}) }

func (s *importFixture) startThrough(nodes backup.Cluster) *liveImport {
	ctx, cancel := context.WithCancel(s.t.Context())
	l, created := &liveImport{t: s.t, ended: make(chan struct{})}, make(chan *importer.Import)
	l.kill = func() { cancel(); <-l.ended }
	go func() {
		defer close(l.ended)
		l.err = s.runCommandThrough(nodes, func(im *importer.Import) error {
			created <- im
			return im.FromServer(ctx, s.master.server())
		})
	}()
	l.Import = <-created
	s.t.Cleanup(l.kill)
	return l
}

// waitCaughtUp waits until the import has applied everything that the master has now.
func (l *liveImport) waitCaughtUp() *liveImport {
	l.t.Helper()
	began := time.Now()
	wait.NoError(l.t, func() error {
		select {
		case <-l.ended:
			return wait.Permanent(fmt.Errorf("the import has ended: %v", l.err))
		default:
		}
		if s := l.Status(); s.Stage != importer.Following || s.Lag >= time.Since(began) {
			return fmt.Errorf("the import has not caught up: %+v", s)
		}
		return nil
	})
	return l
}

// wantEnd waits for the import to end with an error that contains all texts. Without texts, it must end successfully.
func (l *liveImport) wantEnd(texts ...string) {
	l.t.Helper()
	select {
	case <-l.ended:
		failsWith(l.t, l.err, texts...)
	case <-time.After(30 * time.Second):
		l.t.Fatalf("the import still runs: %+v", l.Status())
	}
}

// failsWith stops the test unless err contains all texts. Without texts, err must be nil.
func failsWith(t *testing.T, err error, texts ...string) {
	t.Helper()
	if len(texts) == 0 {
		mustSucceed(t, err)
	}
	for _, text := range texts {
		if err == nil || !strings.Contains(err.Error(), text) {
			t.Fatalf("want an error with %q, got %v", text, err)
		}
	}
}

// finish runs flotilla import finish, with --source-stopped if sourceStopped is true.
func (s *importFixture) finish(sourceStopped bool) error {
	return s.runCommand(func(im *importer.Import) error { return im.Finish(s.t.Context(), s.master.server(), sourceStopped) })
}

// startLoad increments counters at the master until the function stop is called.
func (s *importFixture) startLoad() (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for tick.Sleep(ctx, 40*time.Millisecond) == nil {
			s.master.increment("total", fmt.Sprint("counter", rand.N(20)))
		}
	})
	return func() { cancel(); running.Wait() }
}

// wantKeys checks that the cluster is open for writes, and has exactly the given counters.
func (s *importFixture) wantKeys(counters map[string]int) {
	s.t.Helper()
	want, got := map[string]string{"open": "yes"}, make(map[string]string)
	s.master.withLock(func() {
		for key, n := range counters {
			want[key] = fmt.Sprint(n)
		}
	})
	_, err := s.kv.Put(s.t.Context(), "open", []byte("yes"))
	mustSucceed(s.t, err)
	for item, err := range s.kv.Scan(s.t.Context()) {
		mustSucceed(s.t, err)
		got[item.Key] = string(item.Value)
	}
	if !maps.Equal(got, want) {
		s.t.Fatalf("the cluster has %v, want %v", got, want)
	}
	_, err = s.kv.Delete(s.t.Context(), "open")
	mustSucceed(s.t, err)
}

// TestAnImportAppliesEachWriteOnce checks that each write is applied exactly once while importers, links and nodes
// fail, and the source fails over.
func TestAnImportAppliesEachWriteOnce(t *testing.T) {
	testImport(t, 3 /* nodes */, func(s *importFixture) {
		s.c.SetDelay(2 * time.Millisecond)
		stop, live := s.startLoad(), s.start().waitCaughtUp()
		defer stop()
		for round := range 8 {
			time.Sleep(rand.N(200 * time.Millisecond))
			switch round % 4 {
			case 0:
				live.kill()
				live = s.start()
			case 1:
				s.master.disconnect(false /* stayDown */)
			case 2:
				victim := s.c.LeaderOf("flotilla:import")
				s.c.Kill(victim)
				live.waitCaughtUp()
				s.c.Start(victim)
				s.c.WaitReady(victim)
			case 3:
				s.master.failOver(0 /* missingBytes */)
			}
			live.waitCaughtUp()
		}
		s.c.Settle()
		began := time.Now()
		mustSucceed(s.t, s.finish(false /* sourceStopped */))
		if took := time.Since(began); took > time.Second {
			s.t.Errorf("finish took %v, want at most a second", took)
		}
		live.wantEnd()
		s.wantKeys(s.master.counters)
		if s.master.fullCopies != 1 {
			s.t.Errorf("the source has made %d full copies, want 1", s.master.fullCopies)
		}
	})
}

// TestAnImportKeepsRenewedKeys stops the importer for longer than backup.ClockMargin while the source keeps renewing a
// key's TTL. The key must not expire in the cluster.
func TestAnImportKeepsRenewedKeys(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		inTenSeconds := func() int64 { return time.Now().Add(10 * time.Second).UnixMilli() }
		live := s.start().waitCaughtUp()
		s.master.send(fmt.Sprint("SET session 1 PXAT ", inTenSeconds()))
		live.waitCaughtUp().kill()
		for range 16 {
			time.Sleep(5 * time.Second)
			s.master.send(fmt.Sprint("PEXPIREAT session ", inTenSeconds()))
		}
		failsWith(s.t, s.finish(false /* sourceStopped */), "more than 1s behind", "Nothing was changed")
		s.start().waitCaughtUp()
		mustSucceed(s.t, s.finish(false /* sourceStopped */))
		s.master.counters["session"] = 1
		s.wantKeys(s.master.counters)
	})
}

// TestAnImportStopsBeforeACommandThatFails checks that all commands before a failing one are applied, and none after
// it.
func TestAnImportStopsBeforeACommandThatFails(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		live := s.start().waitCaughtUp()
		s.master.send("SET a 1", "INCR a", "INCR a", "LPUSH a x", "INCR a", "SET b 1")
		live.wantEnd(`"LPUSH" on "a"`, "WRONGTYPE", "flotilla backup abandon import")
		s.start().wantEnd(`"LPUSH" on "a"`)
		if item, err := s.kv.Get(s.t.Context(), "a"); string(item.Value) != "3" {
			s.t.Errorf("the key a is %q (error %v), want 3", item.Value, err)
		}
		mustSucceed(s.t, s.abandon())
		s.wantKeys(nil)
		failsWith(s.t, s.finish(false /* sourceStopped */), "no import is under way")
	})
}

// TestAnImportSaysThatItHasMore checks the flag "more" in the import's stored position, which means that received
// commands are not yet applied. A failed transaction must set it, even though the last successful transaction had left
// it unset.
func TestAnImportSaysThatItHasMore(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		live := s.start().waitCaughtUp()
		s.master.send("LPUSH counter0 x")
		live.wantEnd("WRONGTYPE")
		item, err := s.kv.Get(s.t.Context(), backup.ImportKey)
		if !bytes.Contains(item.Value, []byte(`"more":true`)) {
			s.t.Errorf("the position is %s (error %v), want the flag \"more\"", item.Value, err)
		}
	})
}

// TestAnImportFetchesNoPages checks that writes to large collections in other groups need only the round trips of a
// transaction, and none to fetch the parts (pages) in which the collections are stored.
func TestAnImportFetchesNoPages(t *testing.T) {
	testImport(t, 3 /* nodes */, func(s *importFixture) {
		const sets, members, delay = 8, 1000, 50 * time.Millisecond
		live, longName := s.start().waitCaughtUp(), strings.Repeat("m", 20)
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
			var zaddArgs strings.Builder
			for n := range members {
				fmt.Fprint(&zaddArgs, " ", n, " ", longName, n)
			}
			return fmt.Sprint("ZADD z", i, zaddArgs.String())
		})
		s.c.SetDelay(delay)
		setTime := apply(func(i int) string { return fmt.Sprint("SET {z", i, "} v") })
		zincrbyTime := apply(func(i int) string { return fmt.Sprint("ZINCRBY z", i, " 500 ", longName, 7) })
		s.t.Logf("SET took %v, and ZINCRBY %v", setTime, zincrbyTime)
		if zincrbyTime > 16*delay { // a transaction takes 12 delays, or 20 if it fetches pages
			s.t.Errorf("ZINCRBY takes %v, and SET %v; want at most %v", zincrbyTime, setTime, 16*delay)
		}
		s.c.SetDelay(0)
	})
}

func TestADamagedImportLeavesAnEmptyCluster(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		for want, corrupt := range map[string]func([]byte) []byte{
			"the copy broke off":    func(b []byte) []byte { return append(b[:len(b)/2], hangUpMarker...) },
			"its checksum is wrong": func(b []byte) []byte { return append(b[:len(b)-1], 1) },
			"Flotilla cannot store": func(b []byte) []byte {
				return bytes.Replace(b, []byte("\x00\x08counter0"), []byte("\xfe\x10\x00\x06counte"), 1)
			},
		} {
			s.master.withLock(func() { s.master.corrupt = corrupt })
			s.start().wantEnd(want, "The cluster is open, and has no keys")
			s.wantKeys(nil)
		}
		s.master.withLock(func() { s.master.corrupt = nil })
		live := s.start().waitCaughtUp()
		s.master.withLock(func() { s.master.stream = append(s.master.stream, "*1\r\n$1\r\nabcdef"...) })
		live.wantEnd("is damaged", "The cluster is open, and has no keys")
		s.wantKeys(nil)
	})
}

func TestAFileIsImported(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		file := s.master.file()
		failsWith(s.t, s.importFiles(file[:len(file)-20]), "damaged or cut off")
		failsWith(s.t, s.importFiles(nil), "not an RDB file")
		s.wantKeys(nil)
		expired := "REDIS0010\xfc\x01\x00\x00\x00\x00\x00\x00\x00\x00\x03old\x011"
		mustSucceed(s.t, s.importFiles(append([]byte(expired), file[9:]...)))
		s.wantKeys(s.master.counters)
		failsWith(s.t, s.importFiles(file), "has keys")
		s.wantKeys(s.master.counters)
	})
}

// TestAnImportCopiesAgain checks that an import makes a new copy if the source cannot resume its stream, but never
// from a source that has lost its data.
func TestAnImportCopiesAgain(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		overrunBacklog := func() {
			s.master.disconnect(true /* stayDown */)
			s.master.increment("total")
			s.master.withLock(func() {
				s.master.backlogStart = len(s.master.stream)
				s.master.isDown = false
			})
		}
		live := s.start().waitCaughtUp()
		s.master.increment("total")
		sharedBytes := len(s.master.stream)
		for _, command := range []string{"PING", "PUBLISH news hello", "REPLCONF GETACK *"} {
			s.master.send(command)
			live.waitCaughtUp()
		}
		s.master.failOver(len(s.master.stream) - sharedBytes) // The new master lacks no write.
		live.waitCaughtUp()
		overrunBacklog()
		live.waitCaughtUp()
		if s.master.fullCopies != 3 {
			s.t.Errorf("the source has made %d full copies, want 3", s.master.fullCopies)
		}
		overrunBacklog()
		live.wantEnd("repl-backlog-size 256mb", "run the command again")
		live = s.start().waitCaughtUp()
		s.master.withLock(func() {
			s.master.replicationID, s.master.oldReplicationID = strings.Repeat("z", 40), ""
			s.master.hangUp()
		})
		live.wantEnd("has not got the history")
		failsWith(s.t, s.finish(false /* sourceStopped */), "has not got the history")
		failsWith(s.t, s.finish(true /* sourceStopped */), "it has keys", "--accept-loss")
		s.acceptingLoss().finishWithLoss(true /* sourceStopped */)
		s.wantKeys(s.master.counters)
		if s.master.minReplicas != "0" {
			s.t.Error("finish has changed the settings of the source")
		}
	})
}

// TestOneOfTwoImportersEnds checks that one of two importers stops, whether the second starts during the first one's
// copy or after it.
func TestOneOfTwoImportersEnds(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.c.SetDelay(time.Millisecond)
		defer s.startLoad()()
		first := s.start()
		time.Sleep(rand.N(100 * time.Millisecond))
		second := s.start()
		select {
		case <-first.ended:
		case <-second.ended:
			first, second = second, first
		}
		first.wantEnd("another flotilla import has taken over")
		third := s.start()
		select {
		case <-second.ended:
		case <-third.ended:
			third = second
		}
		third.waitCaughtUp()
		mustSucceed(s.t, s.finish(false /* sourceStopped */))
		s.wantKeys(s.master.counters)
	})
}

// TestAFailedFinishLetsTheSourceWrite stalls the stream just after finish has made the source refuse writes. The
// failed finish must restore the source's settings.
func TestAFailedFinishLetsTheSourceWrite(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		live := s.start().waitCaughtUp()
		s.master.withLock(func() {
			s.master.onSet = func() { s.master.stream = append(s.master.stream, "*1\r\n"...) } // an incomplete command stalls the stream
		})
		failsWith(s.t, s.finish(false /* sourceStopped */), "more than 10s behind", "has its earlier settings")
		if _, err := s.kv.Put(s.t.Context(), "k", nil); err == nil || s.master.minReplicas != "0" {
			s.t.Errorf("a write to the cluster returned %v, and the source has min-replicas-to-write %s; want an error and 0", err, s.master.minReplicas)
		}
		live.kill()
	})
}

// TestAFenceStopsAnOlderImporter checks that late requests of a replaced importer cannot affect the keys of its
// successor.
func TestAFenceStopsAnOlderImporter(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		ctx := s.t.Context()
		older, err := backup.CloseForImport(ctx, backupNodes{s.c}, importer.Name, 1 /* clockLimit */)
		mustSucceed(s.t, err)
		older.SetRank(0)
		mustSucceed(s.t, older.Clear(ctx))
		s.start().waitCaughtUp()
		// Try several times, because each attempt of the older importer carries a higher fencing token than the one
		// before.
		for range 4 {
			failsWith(s.t, older.Clear(ctx), "another process has taken over")
		}
		mustSucceed(s.t, s.finish(false /* sourceStopped */))
		s.wantKeys(s.master.counters)
	})
}

// hookedNodes is a cluster that calls hooks for the requests that an abandon sends.
type hookedNodes struct {
	backupNodes
	grpc.ClientConnInterface
	// afterClear is called after a shard has been cleared.
	afterClear func()
	// beforeOpen is called before a group is opened.
	beforeOpen func()
}

func (n hookedNodes) Conn(addr string) (_ grpc.ClientConnInterface, err error) {
	n.ClientConnInterface, err = n.backupNodes.Conn(addr)
	return n, err
}

func (n hookedNodes) Invoke(ctx context.Context, method string, in, out any, options ...grpc.CallOption) error {
	if step, _ := in.(*flotillav1.CloseRequest); step.GetStep() == flotillav1.CloseRequest_OPEN_CLEARED {
		n.beforeOpen()
	}
	err := n.ClientConnInterface.Invoke(ctx, method, in, out, options...)
	if load, _ := in.(*flotillav1.LoadRequest); load.GetClear() {
		n.afterClear()
	}
	return err
}

func (s *importFixture) abandon() error {
	return backup.Abandon(s.t.Context(), importer.Name, backupNodes{s.c})
}

// TestAnImportAfterHalfAnAbandonHasAllKeys interrupts an abandon at several points. A new import must have all keys in
// each case.
func TestAnImportAfterHalfAnAbandonHasAllKeys(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.start().waitCaughtUp().kill()
		isClearOrOpen := func(q any) bool { return isClear(q) || isStep(flotillav1.CloseRequest_OPEN_CLEARED)(q) }
		for _, n := range []int{2, 6, 10} { // requests 1 to 8 clear the shards, and 9 and 10 open the groups
			ctx, cancel := context.WithCancel(s.t.Context())
			nodes, _ := s.pausedAt(n, isClearOrOpen, func() { time.Sleep(time.Second); cancel() })
			failsWith(s.t, backup.Abandon(ctx, importer.Name, nodes), "cancel")
			cancel()
			s.start().waitCaughtUp().kill()
			for key := range s.master.counters {
				_, err := s.kv.Get(s.t.Context(), key)
				mustSucceed(s.t, err)
			}
		}
		s.start().waitCaughtUp()
		mustSucceed(s.t, s.finish(false /* sourceStopped */))
		s.wantKeys(s.master.counters)
		_, err := s.kv.Put(s.t.Context(), backup.ImportKey, []byte("{}"))
		mustSucceed(s.t, err)
		s.start().wantEnd("an earlier import has left")
	})
}

func TestAnAbandonedImportLeavesNoKeys(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		defer s.startLoad()()
		live := s.start().waitCaughtUp()
		slowNodes := hookedNodes{backupNodes: backupNodes{s.c}, afterClear: func() { time.Sleep(200 * time.Millisecond) }}
		slowNodes.beforeOpen = func() {
			for item, err := range s.kv.Scan(s.t.Context()) {
				s.t.Errorf("a group is opened while the cluster still has the key %q (error %v)", item.Key, err)
			}
		}
		mustSucceed(s.t, backup.Abandon(s.t.Context(), importer.Name, slowNodes))
		<-live.ended
		s.wantKeys(nil)
	})
}

// TestFinishWaitsForASlowImporter checks that finish does not succeed while a slow importer still applies commands.
// Its temporary files hold the only copy of the last writes.
func TestFinishWaitsForASlowImporter(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.start().waitCaughtUp().kill()
		s.master.disconnect(true /* stayDown */)
		writer, err := s.newWriter()
		mustSucceed(s.t, err)
		defer writer.Close()
		for _, commitTime := range []time.Duration{11 * time.Second, 23 * time.Second} {
			finishErr := make(chan error, 1)
			go func() { finishErr <- s.finish(true /* sourceStopped */) }()
			time.Sleep(commitTime)
			_, err := writer.Put(s.t.Context(), backup.ImportKey, []byte(`{"id":"a","masters":1,"more":true}`))
			mustSucceed(s.t, err)
			failsWith(s.t, <-finishErr, "still applies commands")
		}
	})
}

// TestAnImportKeepsItsKeysIfTheSourceStartsFromAnOldFile checks that an import does not mistake a restart from an old
// file for a failover.
func TestAnImportKeepsItsKeysIfTheSourceStartsFromAnOldFile(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		live := s.start().waitCaughtUp()
		s.master.send("SET late 1")
		live.waitCaughtUp()
		s.master.withLock(func() { s.master.uptimeSeconds = 0 })
		s.master.failOver(len("*3\r\n$3\r\nSET\r\n$4\r\nlate\r\n$1\r\n1\r\n"))
		live.wantEnd("it was restarted")
		s.start().wantEnd("it was restarted")
		mustSucceed(s.t, s.finish(true /* sourceStopped */))
		s.master.counters["late"] = 1
		s.wantKeys(s.master.counters)
	})
}

// TestFinishNoticesAnAbandon abandons the import just after finish has seen the last write arrive.
func TestFinishNoticesAnAbandon(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.start().waitCaughtUp().kill()
		s.master.disconnect(true /* stayDown */)
		abandonErr := make(chan error, 1)
		note := func(text string) {
			if strings.Contains(text, "has the writes up to") {
				abandonErr <- s.abandon()
			}
		}
		writer, err := s.newWriter()
		mustSucceed(s.t, err)
		defer writer.Close()
		im := importer.New(importer.Options{Nodes: backupNodes{s.c}, Client: writer, Log: note})
		failsWith(s.t, im.Finish(s.t.Context(), s.master.server(), true /* sourceStopped */), "the import was abandoned")
		mustSucceed(s.t, <-abandonErr)
	})
}

// TestAFailedFinishDoesNotUndoAnotherOne checks that a failing finish leaves the source read-only if another finish
// has sealed the position. A later finish must check again that the source refuses writes.
func TestAFailedFinishDoesNotUndoAnotherOne(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.start().waitCaughtUp().kill()
		s.master.withLock(func() { s.master.onSet = func() { s.master.propagate("PING") } })
		finishErr := make(chan error, 1)
		go func() { finishErr <- s.finish(false /* sourceStopped */) }()
		time.Sleep(2 * time.Second)
		writer, err := s.newWriter()
		mustSucceed(s.t, err)
		defer writer.Close()
		_, err = writer.Txn().Then(client.AppendOp(backup.ImportKey, []byte(" sealed"))).Commit(s.t.Context())
		mustSucceed(s.t, err)
		failsWith(s.t, <-finishErr, "by another command")
		if s.master.minReplicas != "99" {
			s.t.Error("the source accepts writes again, although another finish has sealed the position")
		}
		s.master.withLock(func() { s.master.minReplicas = "0" })
		failsWith(s.t, s.finish(false /* sourceStopped */), "the cluster is open", "takes writes")
		s.wantKeys(s.master.counters)
	})
}
