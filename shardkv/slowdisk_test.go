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
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/slowdisk"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/reads"
)

func TestManyReadsWaitForASlowDiskAtOnce(t *testing.T) {
	const keyCount, concurrentReads = 320, 16
	bubble.Test(t, func(t *testing.T) {
		fs := &slowdisk.FS{FS: vfs.NewMem()}
		store, err := statestore.Open(statestore.Options{Dir: "state", FS: fs, Logger: slog.New(slog.DiscardHandler), OnFatal: func(err error) { t.Error(err) }})
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		b := newTestServer(t, testGroup, nil)
		defer b.server.Close()
		b.host.replica = newTestReplica(t, store, testGroup, b.server.NewStateMachine(testGroup))
		b.assignShards(0, 1)
		b.level.Store(protocol.Highest)
		time.Sleep(time.Second)

		keysUsed := 0
		nextOps := func(count int, op func(string) *flotillav1.Op) (ops []*flotillav1.Op) {
			for range count {
				ops = append(ops, op(fmt.Sprintf("{%s}%d", keyIn(0), keysUsed%keyCount)))
				keysUsed++
			}
			return ops
		}
		// A value of this size fills a block, and is too large for the store's cache of keys.
		value := strings.Repeat("v", 15<<10)
		for _, put := range nextOps(keyCount, func(key string) *flotillav1.Op { return wirePut(key, value) }) {
			b.wantCode(b.do(newRequest(put)), flotillav1.Code_OK)
		}
		if err := store.Flush(); err != nil {
			t.Fatal(err)
		}
		fs.SetDelay(100 * time.Microsecond)
		// Let the store notice that the disk is slow, but leave unread keys for the six cases below.
		for keysUsed < 2*keyCount-6*concurrentReads {
			b.do(newRequest(nextOps(1, wireGet)...))
		}

		frameOf := func(kind frame.Kind, op func(string) *flotillav1.Op) *flotillav1.Request {
			q := newRequest()
			if kind&frame.Writes != 0 {
				q.Session = &flotillav1.Session{ClientId: 1, BirthMs: time.Now().UnixMilli(), Seq: 1, Lowest: 1}
			}
			q.Frame = frame.Join(nil, encodeCommands(kind, nextOps(concurrentReads, op)...))
			return q
		}
		var singleReads []*flotillav1.Request
		for _, get := range nextOps(concurrentReads, wireGet) {
			singleReads = append(singleReads, newRequest(get))
		}
		for name, requests := range map[string][]*flotillav1.Request{
			"single reads":        singleReads,
			"a request of reads":  {newRequest(nextOps(concurrentReads, wireGet)...)},
			"a request of writes": {newRequest(nextOps(concurrentReads, wireIncr)...)},
			"a frame of reads":    {frameOf(0, wireGet)},
			"a frame of writes":   {frameOf(frame.Writes, wireIncr)},
			"a frame of programs": {frameOf(frame.Programs, func(key string) *flotillav1.Op { return wireRun("strlen", key) })},
		} {
			fs.TakePeak()
			var callers sync.WaitGroup
			for _, q := range requests {
				callers.Go(func() { b.wantCode(b.do(q), flotillav1.Code_OK) })
				synctest.Wait()
			}
			callers.Wait()
			if got := fs.TakePeak(); got < concurrentReads*3/4 {
				t.Errorf("%s: %d of %d reads were in flight at once, want at least three quarters", name, got, concurrentReads)
			}
		}
	})
}

func TestOnlyLongScansWaitForAProcessor(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		endTurn, err := b.connect().Turn(t.Context())
		b.must(err)
		multiShardScan := multiShardScanRequest(&flotillav1.Scan{Limit: 1}, 0 /* keysMax */, 0, 1)
		multiShardScan.Group = uint64(testGroup)
		var scans []<-chan *flotillav1.Response
		for range b.server.reads.readerCount {
			scans = append(scans, b.submit(nil, multiShardScan), b.submit(b.connect(), newRequest(scanOp(new(flotillav1.Scan)))))
		}
		b.wantCode(b.do(newRequest(wireGet(keyIn(0)))), flotillav1.Code_OK)
		b.wantCode(b.do(newRequest(scanOp(&flotillav1.Scan{Limit: reads.ShortScanKeys}))), flotillav1.Code_OK)
		if got := b.gate.Stats().ProcessorWaiters; got != len(scans) {
			t.Errorf("%d of %d scans wait for a processor, want all", got, len(scans))
		}
		endTurn()
		for _, scan := range scans {
			b.wantCode(<-scan, flotillav1.Code_OK)
		}
	})
}

func TestWritersSlowDownWhileCompactionsAreBehind(t *testing.T) {
	value := strings.Repeat("v", 10_000)
	for name, q := range map[string]*flotillav1.Request{
		"operation": newRequest(wirePut(keyIn(0), value)),
		"program":   evalRequest("redis.call('SET', KEYS[2], 1)", markKey+value),
	} {
		t.Run(name, func(t *testing.T) {
			serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
				b.server.throttle.Rate = func() int64 { return 100_000 }
				entriesBefore := b.host.committedEntries()
				var writtenCount, refusedCount atomic.Int64
				for range 100 {
					b.server.SubmitLocal([]*flotillav1.Request{q}, func(r *flotillav1.Response) {
						map[flotillav1.Code]*atomic.Int64{flotillav1.Code_OK: &writtenCount, flotillav1.Code_BUSY: &refusedCount}[r.Code].Add(1)
					})
				}
				time.Sleep(time.Second)
				b.wantCode(b.do(newRequest(wirePut(keyIn(0), "small"))), flotillav1.Code_OK)
				b.wantCode(b.do(newRequest(wireGet(keyIn(0)))), flotillav1.Code_OK)
				if n := writtenCount.Load(); n < 9 || n > 12 {
					t.Errorf("%d writes have passed in a second, want about 10", n)
				}
				time.Sleep(timeoutDefault)
				if entries := int64(b.host.committedEntries() - entriesBefore); writtenCount.Load()+refusedCount.Load() != 100 || refusedCount.Load() == 0 || entries != writtenCount.Load()+1 {
					t.Errorf("%d writes succeeded and %d were refused, in %d entries; want 100 in total, some refused, and no entry for a refused one", writtenCount.Load(), refusedCount.Load(), entries)
				}
			})
		})
	}
}
