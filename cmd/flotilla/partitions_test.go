package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/partitioncmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/partitions"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
	"github.com/flotilla-kv/flotilla/internal/partitions/store"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

const (
	carts     store.Set = "carts"
	workerTTL           = 2 * time.Second
)

// testSet is the set "carts" of 12 partitions, with real workers.
type testSet struct {
	testCluster
	kv *client.Client

	// mu guards the fields below.
	mu sync.Mutex
	// onOpen, if it is set, is called when a worker opens a partition.
	onOpen func(worker string, p *partition.Partition) error
	// clients has the client of each worker.
	clients map[string]*client.Client
}

func withTestSet(t *testing.T, test func(*testing.T, *testSet)) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		test(t, &testSet{testCluster: c, kv: c.Client(), clients: make(map[string]*client.Client)})
	})
}

func (s *testSet) setOpen(onOpen func(worker string, p *partition.Partition) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.onOpen = onOpen
}

// join starts a worker with a limit, or with none if that is 0.
func (s *testSet) join(name string, limit int) *partition.Worker[int] {
	s.t.Helper()
	c := s.Client()
	s.mu.Lock()
	s.clients[name] = c
	s.mu.Unlock()
	w, err := partition.Join(s.t.Context(), c, partition.Options{
		Set: string(carts), Partitions: 12, Name: name, Address: name + ":9000", TTL: workerTTL, MaxPartitions: limit,
		OpenTimeout: time.Minute, Logger: slog.New(slog.DiscardHandler),
	}, func(p *partition.Partition) (int, error) {
		s.mu.Lock()
		onOpen := s.onOpen
		s.mu.Unlock()
		if onOpen == nil {
			return 0, nil
		}
		return 0, onOpen(name, p)
	})
	s.noError(err)
	s.t.Cleanup(func() { w.Leave() })
	return w
}

// kill stops a worker without a hand-over, and ends its lease.
func (s *testSet) kill(name string) {
	s.mu.Lock()
	c := s.clients[name]
	s.mu.Unlock()
	c.Close()
}

// joinOld adds what release 0.6.0 stored for a worker: a lease, an entry without a report, and a plain head.
func (s *testSet) joinOld(name string) {
	lease, err := s.kv.Lock(s.t.Context(), carts.LeaseName(name))
	s.noError(err)
	_, err = s.kv.Txn().Then(
		client.PutOp(carts.TablePrefix()+"worker/"+name, store.Encode(plan.Entry{Lease: lease.Token(), Rank: 100})),
		client.PutOp(carts.HeadKey(), []byte(`{"format":1,"partitions":12}`))).Commit(s.t.Context())
	s.noError(err)
}

func (s *testSet) put(key string, value []byte) {
	_, err := s.kv.Put(s.t.Context(), key, value)
	s.noError(err)
}

func (s *testSet) wishes() (w plan.Wishes) {
	item, err := s.kv.Get(s.t.Context(), carts.WishesKey())
	s.noError(err)
	s.noError(json.Unmarshal(item.Value, &w))
	return w
}

func (s *testSet) status() (status partitions.Status) {
	s.t.Helper()
	s.noError(json.Unmarshal([]byte(s.expect("partitions show carts --all -o json", exitOK, "")), &status))
	return status
}

// partitionAt returns a partition that a worker has open.
func (s *testSet) partitionAt(worker string) int {
	return slices.IndexFunc(s.status().Partitions, func(p partitions.Partition) bool { return p.Worker == worker && p.State == partitions.Open })
}

var spaces = regexp.MustCompile(` +`)

// awaitShown waits until "partitions show" prints all texts at once, apart from its alignment. It returns the output.
func (s *testSet) awaitShown(texts ...string) (printed string) {
	s.t.Helper()
	wait.Within(s.t, time.Minute, func() error {
		printed = s.expect("partitions show carts", exitOK, "")
		for _, text := range texts {
			if !strings.Contains(spaces.ReplaceAllString(printed, " "), text) {
				time.Sleep(workerTTL / 10) // A command is too costly to run more often.
				return fmt.Errorf("want %q in\n%s", text, printed)
			}
		}
		return nil
	})
	return printed
}

// runAtOnce runs command lines concurrently, and returns how many have succeeded.
func (s *testSet) runAtOnce(lines ...string) (successes int) {
	codes := make(chan int)
	for _, line := range lines {
		go func() { codes <- s.run(s.t.Context(), line, nil, new(strings.Builder)) }()
	}
	for range lines {
		if <-codes == exitOK {
			successes++
		}
	}
	return successes
}

// expectWhile is like expect, but calls a function a second after the command has begun.
func (s *testSet) expectWhile(line string, code int, want string, meanwhile func()) {
	s.t.Helper()
	var group sync.WaitGroup
	defer group.Wait()
	group.Go(func() {
		time.Sleep(time.Second)
		meanwhile()
	})
	s.expect(line, code, want)
}

func loadFor(d time.Duration) func(string, *partition.Partition) error {
	return func(_ string, p *partition.Partition) error {
		ctx, cancel := context.WithTimeout(p.Context(), d)
		defer cancel()
		<-ctx.Done()
		return nil
	}
}

func failIf(isFailing func(worker string, id int) bool) func(string, *partition.Partition) error {
	return func(worker string, p *partition.Partition) error {
		if isFailing(worker, p.ID()) {
			return errors.New("no \x1b[2Jdatabase")
		}
		return nil
	}
}

// shownFailure is how commands print the error of failIf.
const shownFailure = `open has failed: "no \x1b[2Jdatabase"`

func TestPartitionsRefusesNonsense(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		for _, line := range []string{"show carts", "show carts --key k", "drain carts a", "undrain carts a", "move carts 1 a", "unpin carts --all"} {
			s.expect("partitions "+line, exitFailed, `set "carts" does not exist`)
		}
		s.join("a", 0)
		s.join("b\x1b[2J", 0)
		for line, want := range map[string]string{
			"": "missing subcommand", "show": "missing SET", "show a/b": "the name of a set", "drain {a} b": "the name of a set",
			"show carts --all --key k": "cannot be used together", "show carts -o yaml": "want table or json",
			"show carts --keys base64 --key ?": "want base64", "drain carts": "missing WORKER", "drain carts a --timeout -1s": "want 0 or more",
			"move carts a 1": "want a number", "move carts 99999999999999999999 a": "want a number", "unpin carts 1.5": "want a number",
			"unpin carts": "want either", "unpin carts 1 --all": "want either",
		} {
			s.expect("partitions "+line, exitUsage, want)
		}
		for line, want := range map[string]string{
			"drain carts c": `no worker "c"; it has "a", "b\x1b[2J"`, "move carts 1 c": `no worker "c"; it has "a"`,
			"move carts 12 a": "want 0 to 11", "move -- carts -1 a": "want 0 to 11", "unpin carts 12": "want 0 to 11",
		} {
			s.expect("partitions "+line, exitFailed, want)
		}
		s.mustRun("partitions undrain carts a", "partitions unpin carts 1", "partitions unpin carts --all")
		s.expect("get "+carts.WishesKey(), exitFailed, "no such key")
		s.awaitShown(`"b\x1b[2J" "b\x1b[2J:9000" ready`)

		s.put(carts.WishesKey(), []byte("{"))
		const reset = "flotilla del -- 'carts/{carts}/table/wishes'"
		s.awaitShown(reset)
		s.expect("partitions drain carts a", exitFailed, reset)
		s.mustRun("del -- carts/{carts}/table/wishes", "partitions drain carts a")

		s.put(carts.WishesKey(), []byte(`{"pins":{"-1":{"worker":"a"},"12":{"worker":"a"}}}`))
		s.awaitShown("-1 a no: the set has no such partition")
		s.expect("partitions unpin carts 12", exitOK, "is unpinned")

		s.put(carts.TablePrefix()+"worker/x", []byte("{"))
		s.expect("partitions show carts", exitFailed, `the table of set "carts" is unreadable`)
		s.mustRun("del carts/{carts}/table/worker/x")
	})
}

func TestPartitionsShow(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		s.setOpen(loadFor(3 * time.Second))
		a := s.join("a", 5)
		s.awaitShown("0 open, 5 loading", "7 ownerless", "a a:9000 starting 5 0 1 5 -", "5-11 ownerless - all workers are full")
		s.awaitShown("set carts: 12 partitions, 1 worker", "a a:9000 ready 5 5 1 5 3s")

		s.setOpen(failIf(func(_ string, id int) bool { return id == 7 }))
		s.join("b", 0)
		s.awaitShown("11 open, 0 loading, 0 moving, 1 failed, 0 parked, 0 ownerless", "\n7 failed ", shownFailure)
		s.expect("partitions show carts --all", exitOK, "\n11 ")
		var brief partitions.Status
		s.noError(json.Unmarshal([]byte(s.expect("partitions show carts -o json", exitOK, "")), &brief))
		if len(brief.Partitions) != 1 || brief.Partitions[0].ID != 7 || brief.Counts.Total != 12 {
			t.Errorf("got %+v, want only partition 7 of 12", brief)
		}
		for _, key := range []string{"", "k", "user:42"} {
			var got partitioncmd.KeyPartitionJSON
			s.noError(json.Unmarshal([]byte(s.expect("partitions show carts -o json --key="+key, exitOK, "")), &got))
			if want := s.status().Partitions[a.PartitionOf(key)]; got.Partition != want {
				t.Errorf("key %q: got %+v, want %+v", key, got, want)
			}
		}
		s.expect("partitions show carts --key k", exitOK, ":9000")

		a.Leave()
		s.kill("b")
		s.awaitShown("0 open", "12 ownerless", "b b:9000 lease ended", `the lease of worker "b" has ended`)
		s.expect("partitions move carts 1 b", exitFailed, "lease has ended")
		s.join("b", 0).Leave()
		s.awaitShown("0 workers", "0-11 ownerless - no worker is running")
	})
}

func TestPartitionsDrain(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		a := s.join("a", 0)
		s.expect("partitions drain carts a", exitFailed, "no other worker stays")
		s.join("b", 8)
		s.expect("partitions drain carts a", exitFailed, "room for 8 of 12 partitions")
		c := s.join("c", 4)
		s.awaitShown("a a:9000 ready 4 4", "12 open")

		// The rights for the set's prefix are enough.
		s.mustRun("user set default resetkeys ~carts/*")
		s.setOpen(loadFor(3 * time.Second))
		time.Sleep(7 * workerTTL) // The windows shrink to one partition.
		s.expect("partitions drain carts a --timeout 1s", exitFailed, `the order stands: worker "a" has 3 partitions left`)
		s.awaitShown("a a:9000 draining", "a 3 yes")
		s.expectWhile("partitions drain carts a", exitFailed, "the order was undone", func() { s.mustRun("partitions undrain carts a") })
		s.expect("partitions drain carts a", exitOK, "partitions left")
		if owned := a.Stats().Owned; owned != 0 {
			t.Errorf("the drained worker has %d partitions", owned)
		}
		s.expect("partitions drain carts a -o json", exitOK, `"state": "done"`)
		s.expect("partitions move carts 1 a", exitFailed, "the worker is drained")
		s.setOpen(nil)

		a.Leave()
		s.awaitShown("a 0 no: the worker is not in the set")
		s.expect("partitions drain carts a", exitOK, "stays drained if it returns")
		a = s.join("a", 0)
		s.awaitShown("a a:9000 drained 0 0", "12 open")
		c.Leave()
		s.expect("partitions drain carts a", exitFailed, "cannot be reached now, but the order stands")
		s.awaitShown("a 4 no: the workers that stay have room for 8 of 12")
		a.Leave()
		s.expect("partitions undrain carts a", exitOK, "no longer drained")
		s.join("a", 0)
		s.awaitShown("a a:9000 ready 6 6")
	})
}

func TestPartitionsDrainWaitsThroughAnOutage(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		s.setOpen(loadFor(3 * time.Second))
		s.join("a", 0)
		s.join("b", 0)
		s.expectWhile("partitions drain carts a", exitOK, "has no partitions", func() {
			s.Stop(0)
			time.Sleep(2 * cli.DataTimeoutDefault)
			s.Start(0)
		})
		s.mustRun("partitions undrain carts a")
		s.awaitShown("a a:9000 ready 6 6", "12 open")
		s.setOpen(loadFor(time.Hour))
		time.Sleep(7 * workerTTL) // The windows shrink to one partition.
		s.expectWhile("partitions drain carts a", exitFailed, "without reading the set, but the order stands", func() {
			s.Stop(0)
			s.kill("a")
			s.kill("b")
		})
	})
}

func TestPartitionsOrdersAtOnce(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		var drains, moves []string
		for i, name := range []string{"a", "b", "c", "d"} {
			s.join(name, 0)
			drains, moves = append(drains, "partitions drain carts "+name), append(moves, fmt.Sprintf("partitions move carts %d a", i))
		}
		if n := s.runAtOnce(moves...); n != 4 || len(s.wishes().Pins) != 4 {
			t.Errorf("%d moves have succeeded, with the wishes %+v; want 4", n, s.wishes())
		}
		if n := s.runAtOnce(drains...); n != 3 || len(s.wishes().Drained) != 3 {
			t.Errorf("%d drains have succeeded, with the wishes %+v; want 3", n, s.wishes())
		}
	})
}

func TestPartitionsMove(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		s.join("a", 0)
		b := s.join("b", 0)
		s.join("c", 4)
		s.awaitShown("b b:9000 ready 4 4", "c c:9000 ready 4 4", "12 open")
		s.mustRun("user set default resetkeys ~carts/*")
		id := s.partitionAt("a")
		move := fmt.Sprintf("partitions move carts %d ", id)
		s.expect(move+"c", exitFailed, "the worker is full")
		s.mustRun(fmt.Sprintf("partitions move carts %d c", s.partitionAt("c")))

		// The third failure begins a rest of four TTLs, which the next move must end.
		s.setOpen(failIf(func(worker string, _ int) bool { return worker == "b" }))
		for range 3 {
			s.expect(move+"b", exitFailed, shownFailure)
			s.awaitShown("b b:9000 resting until", fmt.Sprintf("%d b no: the worker rests", id), "12 open")
		}
		s.setOpen(loadFor(time.Second))
		s.mustRun("partitions unpin carts --all", "del "+carts.WishesKey())
		s.expect(move+"b --timeout 2s", exitOK, `is open at worker "b"`)
		if p := s.status().Partitions[id]; p.Worker != "b" || p.State != partitions.Open {
			t.Errorf("got %+v, want it open at b", p)
		}
		s.awaitShown(fmt.Sprintf("\n%d b yes", id), "12 open")

		s.setOpen(loadFor(5 * time.Second))
		s.expectWhile(move+"a", exitFailed, "the order was undone", func() { s.mustRun(fmt.Sprint("partitions unpin carts ", id)) })
		s.expectWhile(move+"b", exitFailed, "the worker has ended", func() { b.Leave() })
		s.awaitShown(fmt.Sprintf("\n%d b no: the worker is not in the set", id))
		s.expect(move+"a --wait=false -o json", exitOK, `"state": "recorded"`)
	})
}

func TestPartitionsDoesNotCountOnALeavingWorker(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		saved := make(chan struct{})
		defer close(saved)
		s.setOpen(func(_ string, p *partition.Partition) error {
			p.OnClose(func(context.Context) error { <-saved; return nil })
			return nil
		})
		a := s.join("a", 0)
		s.awaitShown("12 open")
		s.join("b", 0)
		go a.Leave()
		s.awaitShown("a a:9000 leaving", "12 moving")
		s.expect("partitions move carts 1 a", exitFailed, "the worker is leaving")
		s.expect("partitions drain carts b", exitFailed, "no other worker stays")
	})
}

// A worker tries its own failed partitions again by itself, so an error from before the move is not the move's outcome.
func TestPartitionsMoveToTheOwnerOfAFailedPartition(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		s.setOpen(failIf(func(_ string, id int) bool { return id >= 10 }))
		s.join("a", 0)
		s.awaitShown("10 11 failed a")
		began := time.Now()
		s.expectWhile("partitions move carts 11 a", exitFailed, `partition 11 is still failed at worker "a"; `+shownFailure, func() {
			s.setOpen(failIf(func(_ string, id int) bool { return id == 11 }))
		})
		if took := time.Since(began); took < goal.Patience {
			t.Errorf("gave up after %v, want %v", took, goal.Patience)
		}
		s.setOpen(nil)
		s.mustRun("partitions move carts 11 a")
	})
}

func TestPartitionsMoveTriesAParkedPartition(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		for _, name := range []string{"a", "b", "c", "d"} {
			s.join(name, 0)
		}
		s.awaitShown("b b:9000 ready 3 3", "c c:9000 ready 3 3", "d d:9000 ready 3 3", "12 open")
		id := s.partitionAt("a")
		s.setOpen(func(worker string, p *partition.Partition) error {
			if p.ID() == id {
				s.kill(worker)
			}
			return nil
		})
		move := fmt.Sprintf("partitions move carts %d ", id)
		s.expect(move+"b", exitFailed, "the worker has ended")
		s.awaitShown("11 open", "1 parked", "2 workers", fmt.Sprintf("\n%d parked ", id))
		survivor := s.status().Workers[0].Name

		s.setOpen(failIf(func(_ string, other int) bool { return other == id }))
		s.expect(move+survivor, exitFailed, shownFailure)
		s.awaitShown("1 parked", "no: the partition is parked")
		s.setOpen(nil)
		s.mustRun(move + survivor)
		s.awaitShown("12 open")
	})
}

func TestPartitionsShowsWhyNothingMoves(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		s.join("a", 0)
		s.awaitShown("12 open")
		s.setOpen(failIf(func(worker string, _ int) bool { return worker == "b" }))
		s.join("b", 0)
		s.awaitShown("b b:9000 failing, resting until", `The last failure of worker "b": "partition `, "New workers get no share until")
		s.expect("partitions drain carts a", exitFailed, "the workers that have room are failing")

		s.setOpen(failIf(func(string, int) bool { return true }))
		for _, name := range []string{"c", "d", "e"} {
			s.join(name, 0)
		}
		s.awaitShown("Moves are braked until")
	})
}

func TestPartitionsWithAnUnreportedWorker(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		s.join("a", 0)
		s.mustRun("partitions move carts 1 a")
		s.joinOld("old")
		s.awaitShown("12 open", "old - unreported 0 - - - -", "1 a no: no partition moves", "until each unreported worker has")
		s.expect("partitions move carts 1 a", exitFailed, "until all workers have reported")
	})
}

func TestPartitionsLimitsTheWishes(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		for _, name := range []string{"a", "b", "c"} {
			s.join(name, 0)
		}
		const highNumber = 1 << 60
		wishes := plan.Wishes{Drained: []string{"c"}, Pins: map[int]plan.Pin{0: {Worker: "b", Number: highNumber}}}
		for i := range 1023 {
			wishes.Drained, wishes.Pins[100+i] = append(wishes.Drained, fmt.Sprint("gone", i)), plan.Pin{Worker: "b"}
		}
		s.put(carts.WishesKey(), store.Encode(wishes))
		s.expect("partitions move carts 1 b", exitFailed, "at most 1024 pins")
		s.expect("partitions drain carts a", exitOK, `"gone0" was dropped`)
		s.mustRun("partitions move carts 0 b")
		if got := s.wishes(); len(got.Drained) != 1024 || got.Drained[0] != "c" || got.Pins[0].Number != highNumber+1 {
			t.Errorf("got %d drains from %q on, and the pin %+v", len(got.Drained), got.Drained[0], got.Pins[0])
		}
		s.expect("partitions show carts", exitOK, "and 1004 more rows")
		s.expect("partitions unpin carts --all", exitOK, "removed 1024 pins")
		s.mustRun("partitions move carts 0 b")
		if number := s.wishes().Pins[0].Number; number <= highNumber {
			t.Errorf("got the number %d, want one above all that the planner has seen", number)
		}
	})
}

func TestPartitionsShowsALargeSetBriefly(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		const workers = 200
		s.put(carts.HeadKey(), fmt.Appendf(nil, `{"format":1,"partitions":%d,"planned":true}`, store.PartitionsMax))
		for i := range workers {
			e := plan.Entry{Lease: uint64(1 + i), Rank: uint64(1 + i)}
			for id := i; id < store.PartitionsMax; id += workers {
				e.Partitions = append(e.Partitions, id)
			}
			s.put(fmt.Sprint(carts.TablePrefix(), "worker/w", i), store.Encode(e))
		}
		printed := s.awaitShown("16384 ownerless", "0 200 400 600 ... (82 in all)", "and 180 more rows")
		if lines := strings.Count(printed, "\n"); lines > workers+30 {
			t.Errorf("got %d lines", lines)
		}
		s.expect("partitions drain carts x", exitFailed, "and 190 more")
		s.expect("partitions drain carts w1", exitFailed, "no other worker stays")
	})
}

func TestPartitionsDoesNotWaitForACluster(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Start(c.AddNode())
		c.expect("top", exitFailed, "there is no cluster yet")
		began := time.Now()
		c.expect("partitions drain carts a", exitFailed, "there is no cluster yet")
		if took := time.Since(began); took > time.Second {
			t.Errorf("the command has waited for %v", took)
		}
	})
}
