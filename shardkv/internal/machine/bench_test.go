package machine

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// BenchmarkApply applies entries of 64 commands over Pebble. One operation is one command.
//
//	go test -bench Apply ./shardkv/internal/machine
func BenchmarkApply(b *testing.B) {
	value := string(make([]byte, 256))
	for name, newWrite := range map[string]func(i int) *Write{
		"put": func(i int) *Write { return plain(0, put(fmt.Sprint("key", i%10_000), value)) },
		"put-numbered": func(i int) *Write {
			return numbered(0, alice, uint64(i+1), uint64(max(1, i-64)), put(fmt.Sprint("key", i%10_000), value))
		},
		"incr": func(i int) *Write { return plain(0, incr(fmt.Sprint("n", i%10_000), 1)) },
	} {
		b.Run(name, func(b *testing.B) {
			r := newPebbleRig(b)
			r.assignShards(b, epoch, 1)
			const commandsPerEntry = 64
			b.ReportAllocs()
			for i := 0; i < b.N; i += commandsPerEntry {
				b.StopTimer()
				e := entry{stamp: epoch}
				for j := range commandsPerEntry {
					e.commands = append(e.commands, EncodeCommand(newWrite(i+j)))
				}
				b.StartTimer()
				r.apply(b, e)
			}
		})
	}
}

// BenchmarkApplyPut applies numbered puts of 256 bytes from 256 clients, each of which waits for its previous response.
// An entry has 64 commands, and a batch has four entries. One operation is one put, including its encoding. cpu-ns/op is
// processor time, including flushes, compactions and garbage collection. It varies less than ns/op on a busy machine.
//
//	go test -bench ApplyPut ./shardkv/internal/machine
func BenchmarkApplyPut(b *testing.B) {
	b.Run("pebble", func(b *testing.B) { benchmarkApplyPut(b, newPebbleRig(b)) })
	b.Run("model", func(b *testing.B) { benchmarkApplyPut(b, newRig(b)) })
}

func benchmarkApplyPut(b *testing.B, r *rig) {
	const shards, clients, commandsPerEntry, entriesPerBatch = 64, 256, 64, 4
	r.assignShards(b, epoch, shards)
	puts := newPutSource(shards, clients)
	entries := make([]entry, entriesPerBatch)
	b.ReportAllocs()
	b.ResetTimer()
	cpuBefore := processorTime(b)
	for i := 0; i < b.N; i += commandsPerEntry * entriesPerBatch {
		puts.arena.b = puts.arena.b[:0]
		for e := range entries {
			entries[e].stamp = epoch + int64(i)/1000
			entries[e].commands = entries[e].commands[:0]
			for range commandsPerEntry {
				entries[e].commands = append(entries[e].commands, puts.next())
			}
		}
		r.applyOnly(b, entries)
		if r.model != nil {
			r.model.Flush()
		}
	}
	b.ReportMetric(float64(processorTime(b)-cpuBefore)/float64(b.N), "cpu-ns/op")
}

func processorTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// putSource encodes numbered puts into memory that it reuses.
type putSource struct {
	arena encoder
	write Write
	// seqs holds the last sequence number of each client in each shard.
	seqs []uint64
	// noise holds random bytes. Values are slices of it, so that they do not compress.
	noise []byte
	n     int

	shards, clients int
}

func newPutSource(shards, clients int) *putSource {
	p := &putSource{shards: shards, clients: clients, seqs: make([]uint64, shards*clients)}
	p.arena.b = make([]byte, 0, 1<<20)
	p.noise = make([]byte, 1<<20)
	rand.NewChaCha8([32]byte{}).Read(p.noise)
	p.write.Ops = []Op{{Kind: OpPut, Key: make([]byte, 16)}}
	return p
}

func (p *putSource) next() []byte {
	client := p.n % p.clients
	shard := p.n * 31 % p.shards
	seq := &p.seqs[client*p.shards+shard]
	*seq++
	p.write.Shard = shardmap.ShardID(shard)
	p.write.Session = Session{ID: SessionID{Client: uint64(client + 1), Birth: epoch}, Seq: *seq, Lowest: *seq}
	binary.BigEndian.PutUint64(p.write.Ops[0].Key, uint64(p.n*7919%1_000_000))
	offset := p.n * 104_729 % (len(p.noise) - 256)
	p.write.Ops[0].Value = p.noise[offset : offset+256]
	p.n++
	start := len(p.arena.b)
	p.arena.byte(commandVersion)
	p.arena.byte(commandWrite)
	p.write.encode(&p.arena)
	return p.arena.b[start:len(p.arena.b):len(p.arena.b)]
}

// BenchmarkHistory measures what the history adds to a write: events of 256 bytes, in batches
// of 16, in a full ring.
func BenchmarkHistory(b *testing.B) {
	h := new(History)
	sh := &Shard{ShardRecord: ShardRecord{State: ShardOwned, Incarnation: 1}}
	h.restart(0, []*Shard{sh})
	key, value := []byte("user:1234567890"), make([]byte, 256)
	b.ReportAllocs()
	for i := range b.N {
		sh.Writes++
		h.add(sh, EventPut, key, value, 0)
		if i%16 == 15 {
			h.publish(raft.Index(i), nil)
		}
	}
}

// BenchmarkTransaction compares a transaction of two 256-byte puts in two groups with the same two puts as plain
// writes. One replica plays both groups. An entry has 64 commands. One operation is one transaction or two writes,
// including their encoding.
//
//	go test -bench Transaction ./shardkv/internal/machine
func BenchmarkTransaction(b *testing.B) {
	b.Run("writes", func(b *testing.B) { benchmarkTransaction(b, false /* asTransaction */) })
	b.Run("transaction", func(b *testing.B) { benchmarkTransaction(b, true /* asTransaction */) })
}

func benchmarkTransaction(b *testing.B, asTransaction bool) {
	const commandsPerEntry = 64
	r := newPebbleRig(b)
	r.assignShards(b, epoch, 2)
	r.raiseToHighestLevel(b, epoch)
	value := make([]byte, 256)
	b.ReportAllocs()
	b.ResetTimer()
	cpuBefore := processorTime(b)
	for i := 0; i < b.N; i += commandsPerEntry {
		entries := make([]entry, 4)
		for e := range entries {
			entries[e].stamp = epoch
		}
		add := func(e int, c Command) { entries[e].commands = append(entries[e].commands, EncodeCommand(c)) }
		var homes []TxnNumber
		for j := range commandsPerEntry {
			seq := uint64(i + j + 1)
			s := Session{ID: SessionID{Client: 1 + seq%commandsPerEntry, Birth: epoch}, Seq: seq, Lowest: seq}
			key := binary.BigEndian.AppendUint64(make([]byte, 0, 16), seq*7919%1_000_000)
			ops := []Op{{Kind: OpPut, Key: key, Value: value}}
			if !asTransaction {
				add(0, &Write{Shard: 0, Session: s, Ops: ops})
				add(1, &Write{Shard: 1, Session: s, Ops: ops})
				continue
			}
			participant, home := TxnNumber{Shard: 0, ID: s.ID, Seq: seq}, TxnNumber{Shard: 1, ID: s.ID, Seq: seq}
			homes = append(homes, home)
			add(0, &Prepare{Shard: 0, Session: s, Home: home, Parts: []TxnPart{{Shard: 0, Ops: ops}}})
			add(1, &Decide{Shard: 1, Session: s, Verdict: VerdictComparesHold, Participants: []TxnNumber{participant}, Parts: []TxnPart{{Shard: 1, Ops: ops}}})
			add(2, &Resolve{Number: participant, Verdict: VerdictComparesHold})
		}
		if asTransaction {
			add(3, &Forget{Homes: homes})
		}
		for _, e := range entries {
			if len(e.commands) > 0 {
				r.applyOnly(b, []entry{e})
			}
		}
	}
	b.ReportMetric(float64(processorTime(b)-cpuBefore)/float64(b.N), "cpu-ns/op")
}
