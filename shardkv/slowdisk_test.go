package shardkv

import (
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/slowdisk"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

func TestManyReadsWaitForASlowDiskAtOnce(t *testing.T) {
	const keys, atOnce = 320, 16
	bubble.Test(t, func(t *testing.T) {
		fs := &slowdisk.FS{FS: vfs.NewMem()}
		store, err := statestore.Open(statestore.Options{Dir: "state", FS: fs, Logger: slog.New(slog.DiscardHandler), OnFatal: func(err error) { t.Error(err) }})
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		b := newBench(t, rigGroup, nil)
		defer b.server.Close()
		b.host.replica = newHosted(t, store, rigGroup, b.server.NewStateMachine(rigGroup))
		b.assignShards(0, 1)
		b.level.Store(protocol.Highest)
		time.Sleep(time.Second)

		keysUsed := 0
		nextOps := func(count int, op func(string) *flotillav1.Op) (ops []*flotillav1.Op) {
			for range count {
				ops = append(ops, op(fmt.Sprintf("{%s}%d", keyIn(0), keysUsed%keys)))
				keysUsed++
			}
			return ops
		}
		// A value of this size fills a block, and is too large for the store's cache of keys.
		value := strings.Repeat("v", 15<<10)
		for _, put := range nextOps(keys, func(key string) *flotillav1.Op { return wirePut(key, value) }) {
			b.want(b.do(ask(put)), flotillav1.Code_OK)
		}
		if err := store.Flush(); err != nil {
			t.Fatal(err)
		}
		fs.SetDelay(100 * time.Microsecond)
		for keysUsed < 2*keys-6*atOnce {
			b.do(ask(nextOps(1, wireGet)...))
		}

		frameOf := func(kind frame.Kind, op func(string) *flotillav1.Op) *flotillav1.Request {
			q := ask()
			if kind&frame.Writes != 0 {
				q.Session = &flotillav1.Session{ClientId: 1, BirthMs: time.Now().UnixMilli(), Seq: 1, Lowest: 1}
			}
			q.Frame = frame.Join(nil, commandsOf(kind, nextOps(atOnce, op)...))
			return q
		}
		var singles []*flotillav1.Request
		for _, get := range nextOps(atOnce, wireGet) {
			singles = append(singles, ask(get))
		}
		for name, requests := range map[string][]*flotillav1.Request{
			"single reads":        singles,
			"a request of reads":  {ask(nextOps(atOnce, wireGet)...)},
			"a request of writes": {ask(nextOps(atOnce, wireIncr)...)},
			"a frame of reads":    {frameOf(0, wireGet)},
			"a frame of writes":   {frameOf(frame.Writes, wireIncr)},
			"a frame of programs": {frameOf(frame.Programs, func(key string) *flotillav1.Op { return wireRun("strlen", key) })},
		} {
			fs.TakePeak()
			var callers sync.WaitGroup
			for _, q := range requests {
				callers.Go(func() { b.want(b.do(q), flotillav1.Code_OK) })
				synctest.Wait()
			}
			callers.Wait()
			if got := fs.TakePeak(); got < atOnce*3/4 {
				t.Errorf("%s: %d of %d reads were in flight", name, got, atOnce)
			}
		}
	})
}

func TestOnlyLongScansWaitForAProcessor(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryBench) {
		endTurn, err := b.connect().Turn(t.Context())
		b.must(err)
		multiShardScan := scanOf(&flotillav1.Scan{Limit: 1}, 0, 0, 1)
		multiShardScan.Group = uint64(rigGroup)
		var scans []<-chan *flotillav1.Response
		for range b.server.reads.readers {
			scans = append(scans, b.submit(nil, multiShardScan), b.submit(b.connect(), ask(scanOp(new(flotillav1.Scan)))))
		}
		b.want(b.do(ask(wireGet(keyIn(0)))), flotillav1.Code_OK)
		b.want(b.do(ask(scanOp(&flotillav1.Scan{Limit: shortScanKeys}))), flotillav1.Code_OK)
		if got := b.gate.Stats().ProcessorWaiters; got != len(scans) {
			t.Errorf("%d of %d scans wait", got, len(scans))
		}
		endTurn()
		for _, scan := range scans {
			b.want(<-scan, flotillav1.Code_OK)
		}
	})
}

func TestWritersSlowDownWhileCompactionsAreBehind(t *testing.T) {
	value := strings.Repeat("v", 10_000)
	for name, q := range map[string]*flotillav1.Request{
		"operation": ask(wirePut(keyIn(0), value)),
		"program":   askToEval("redis.call('SET', KEYS[2], 1)", markKey+value),
	} {
		t.Run(name, func(t *testing.T) {
			serveWithMemoryLimit(t, func(t *testing.T, b *memoryBench) {
				b.server.throttle.Rate = func() int64 { return 100_000 }
				entriesBefore := b.host.committed()
				var written, refused atomic.Int64
				for range 100 {
					b.server.SubmitLocal([]*flotillav1.Request{q}, func(r *flotillav1.Response) {
						map[flotillav1.Code]*atomic.Int64{flotillav1.Code_OK: &written, flotillav1.Code_BUSY: &refused}[r.Code].Add(1)
					})
				}
				time.Sleep(time.Second)
				b.want(b.do(ask(wirePut(keyIn(0), "small"))), flotillav1.Code_OK)
				b.want(b.do(ask(wireGet(keyIn(0)))), flotillav1.Code_OK)
				if n := written.Load(); n < 9 || n > 12 {
					t.Errorf("%d writes have passed in a second, want about 10", n)
				}
				time.Sleep(timeoutDefault)
				if entries := int64(b.host.committed() - entriesBefore); written.Load()+refused.Load() != 100 || refused.Load() == 0 || entries != written.Load()+1 {
					t.Errorf("%d were written and %d refused, in %d entries", written.Load(), refused.Load(), entries)
				}
			})
		})
	}
}
