package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/load"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// movesResult is the result of bench --during-moves.
type movesResult struct {
	Moves      int   `json:"moves"`
	Verified   int   `json:"verified"`
	Ops        int64 `json:"ops"` // on the moving shard
	Failed     int64 `json:"failed"`
	Duplicated int64 `json:"duplicated"` // increments that took effect without being acknowledged
	Lost       int64 `json:"lost"`       // increments that were acknowledged and did not take effect
	// Pause is what the cluster reports: from HandOff at the source to Activate at the
	// target. Clients is what the clients see: the time without any answer between the
	// last one of the old group and the first one of the new group.
	PauseP50us   int64 `json:"pause_p50_us"`
	PauseMaxUs   int64 `json:"pause_max_us"`
	ClientsP50us int64 `json:"clients_p50_us"`
	ClientsMaxUs int64 `json:"clients_max_us"`
	// Gap is the longest time without any answer during a whole move. GapBefore is the
	// same without moves, in spans of gapSpan, for comparison.
	GapP50us       int64 `json:"gap_p50_us"`
	GapMaxUs       int64 `json:"gap_max_us"`
	GapBeforeP50us int64 `json:"gap_before_p50_us"`
	GapBeforeMaxUs int64 `json:"gap_before_max_us"`
	// Requests per second before, during and after the moves. A store becomes slower as
	// it fills, so both ends count.
	ShardBefore  float64 `json:"shard_ops_per_s_before"`
	ShardDuring  float64 `json:"shard_ops_per_s_during"`
	ShardAfter   float64 `json:"shard_ops_per_s_after"`
	OthersBefore float64 `json:"others_ops_per_s_before"`
	OthersDuring float64 `json:"others_ops_per_s_during"`
	OthersAfter  float64 `json:"others_ops_per_s_after"`
	Seconds      float64 `json:"seconds"` // that all moves took together
	MoveP50ms    int64   `json:"move_p50_ms"`
	MoveMaxMs    int64   `json:"move_max_ms"`
	Bytes        int64   `json:"bytes"` // size of the shard in the last move
}

// movingKeys is how many keys of the moving shard are incremented.
const movingKeys = 256

// gapSpan is about as long as a move takes.
const gapSpan = 500 * time.Millisecond

// duringMoves moves a shard between two groups while half of the clients write only to
// it, and the others only to other shards.
func (o *benchOptions) duringMoves(ctx context.Context, out, progress io.Writer) error {
	c, err := o.newClient(client.Options{CallsMax: 2*o.Clients*o.Pipeline + fillRoom})
	if err != nil {
		return err
	}
	defer c.Close()
	if err := o.waitMap(ctx, c); err != nil {
		return err
	}
	m := c.Map()
	groups := servingGroups(m)
	if len(groups) < 2 {
		return errors.New("--during-moves needs two groups and there is only one: run flotilla group add")
	}
	if err := o.refuseForeignKeys(ctx, c); err != nil {
		return err
	}
	written := load.NewWritten(o.Keys)
	defer o.deleteKeys(c, written, progress, movingNames()...)
	if err := load.Prepare(ctx, written.Through(c), o.Workload); err != nil {
		return explain(ctx, o.globals, err)
	}
	b := &moveBench{benchOptions: o, client: c, store: written.Through(c), progress: progress, shard: shardmap.Shard([]byte("bench-moving"), len(m.Shards)), shards: len(m.Shards)}
	result, err := b.run(ctx, groups)
	if err != nil {
		return err
	}
	if o.output == "json" {
		return writeJSON(out, result)
	}
	return printMovesResult(out, result)
}

func servingGroups(m *shardmap.Map) []uint64 {
	var groups []uint64
	for _, a := range m.Shards {
		if a.Group != 0 && !slices.Contains(groups, uint64(a.Group)) {
			groups = append(groups, uint64(a.Group))
		}
	}
	slices.Sort(groups)
	return groups
}

// moveBench is one run.
type moveBench struct {
	*benchOptions
	client   *client.Client
	store    load.Store // for the load on other shards
	progress io.Writer
	shard    shardmap.ShardID
	shards   int

	counters *load.Counters
	others   *load.Meter
	ops      int64 // counted when rates was last called
	asked    time.Time
}

func (b *moveBench) run(ctx context.Context, groups []uint64) (r movesResult, err error) {
	keys := movingNames()
	before := make([]int64, len(keys))
	for i, key := range keys {
		item, err := b.client.Get(ctx, key)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return r, explain(ctx, b.globals, err)
		}
		before[i], _ = strconv.ParseInt(string(item.Value), 10, 64)
	}
	half := b.Workload
	half.Clients, half.Duration = max(1, b.Clients/2), time.Hour
	half.Skip = func(key []byte) bool { return shardmap.Shard(key, b.shards) == b.shard }
	b.counters, b.others = load.NewCounters(b.client, keys), load.NewMeter(half.Clients)
	loading, stop := context.WithCancel(ctx)
	var loads sync.WaitGroup
	loads.Go(func() { b.counters.Run(loading, half.Clients*b.Pipeline) })
	loads.Go(func() { _, _ = load.Run(loading, b.store, half, b.others) })
	defer loads.Wait()
	defer stop()

	b.rates() // starts the measurement
	if err := b.beforeMoves(ctx, &r); err != nil {
		return r, err
	}
	began := time.Now()
	if err := b.moves(ctx, groups, &r); err != nil {
		return r, err
	}
	r.Seconds = time.Since(began).Seconds()
	r.ShardDuring, r.OthersDuring = b.rates()
	if err := pause(ctx, b.Duration); err != nil {
		return r, err
	}
	r.ShardAfter, r.OthersAfter = b.rates()
	stop()
	loads.Wait()
	var failure error
	r.Ops = b.counters.Ops()
	r.Failed, failure = b.counters.Failed()
	if failure != nil {
		fmt.Fprintf(b.progress, "flotilla: %d increments failed; one error: %s\n", r.Failed, oneLine(failure))
	}
	read := func(ctx context.Context, key string) ([]byte, error) {
		item, err := b.client.Get(ctx, key)
		if errors.Is(err, client.ErrNotFound) {
			err = nil
		}
		return item.Value, err
	}
	r.Duplicated, r.Lost, err = b.counters.Check(ctx, read, before)
	return r, err
}

// beforeMoves measures the load without moves.
func (b *moveBench) beforeMoves(ctx context.Context, r *movesResult) error {
	var gaps []int64
	for began := time.Now(); time.Since(began) < b.Duration; {
		b.counters.Gaps()
		if err := pause(ctx, min(b.Duration, gapSpan)); err != nil {
			return err
		}
		gap, _ := b.counters.Gaps()
		gaps = append(gaps, gap.Microseconds())
	}
	r.GapBeforeP50us, r.GapBeforeMaxUs = medianAndMost(gaps)
	r.ShardBefore, r.OthersBefore = b.rates()
	return nil
}

// movingNames returns the keys of the moving shard that are incremented.
func movingNames() (keys []string) {
	for i := range movingKeys {
		keys = append(keys, fmt.Sprintf("{bench-moving}%d", i))
	}
	return keys
}

func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return errors.New("stopped")
	}
}

// rates returns the requests per second since its last call.
func (b *moveBench) rates() (shard, others float64) {
	now := time.Now()
	seconds := now.Sub(b.asked).Seconds()
	ops := b.counters.Ops()
	shard, others = float64(ops-b.ops)/seconds, b.others.Recent(seconds).OpsPerS
	b.ops, b.asked = ops, now
	return shard, others
}

func (b *moveBench) moves(ctx context.Context, groups []uint64, r *movesResult) error {
	var pauses, clients, gaps, took []int64
	m, err := b.client.WaitMap(ctx)
	if err != nil {
		return explain(ctx, b.globals, err)
	}
	at := uint64(m.Shards[b.shard].Group)
	for i := range b.duringMovesN {
		to := groups[0]
		if to == at {
			to = groups[1]
		}
		b.counters.Gaps()
		began := time.Now()
		move, err := b.move(ctx, to)
		if err != nil {
			return err
		}
		gap, handOver := b.counters.Gaps()
		gaps = append(gaps, gap.Microseconds())
		clients = append(clients, handOver.Microseconds())
		took = append(took, time.Since(began).Milliseconds())
		pauses = append(pauses, move.PauseUs)
		r.Moves++
		r.Bytes = move.BytesTotal
		if move.Verified {
			r.Verified++
			at = move.To // the client's map may be older
		}
		fmt.Fprintf(b.progress, "move %d of %d: %d ms, pause %v, clients %v, %d bytes\n", i+1, b.duringMovesN, took[i],
			time.Duration(move.PauseUs)*time.Microsecond, handOver.Round(time.Microsecond), move.BytesTotal)
	}
	if _, err := moveShard(ctx, b.globals, &flotillav1.MoveShardRequest{Shard: uint64(b.shard)}); err != nil {
		return err // the shard would stay pinned
	}
	r.PauseP50us, r.PauseMaxUs = medianAndMost(pauses)
	r.ClientsP50us, r.ClientsMaxUs = medianAndMost(clients)
	r.GapP50us, r.GapMaxUs = medianAndMost(gaps)
	r.MoveP50ms, r.MoveMaxMs = medianAndMost(took)
	return nil
}

// move moves the shard and waits until the move has ended.
func (b *moveBench) move(ctx context.Context, to uint64) (*flotillav1.Move, error) {
	order, err := moveShard(ctx, b.globals, &flotillav1.MoveShardRequest{Shard: uint64(b.shard), ToGroup: to})
	if err != nil {
		return nil, err
	}
	for {
		moves, _, err := getMoves(ctx, b.globals, true)
		if err != nil {
			return nil, err
		}
		i := slices.IndexFunc(moves, func(m *flotillav1.Move) bool { return m.Id == order.MoveId })
		if i >= 0 && moves[i].Ended != "" {
			return moves[i], nil
		}
		if err := pause(ctx, 50*time.Millisecond); err != nil {
			return nil, err
		}
	}
}

func medianAndMost(values []int64) (median, most int64) {
	if len(values) == 0 {
		return -1, -1
	}
	slices.Sort(values)
	return values[len(values)/2], values[len(values)-1]
}

func printMovesResult(out io.Writer, r movesResult) error {
	t := newTable(out, "", "p50", "max")
	t.row("pause as the cluster reports it", micros(r.PauseP50us), micros(r.PauseMaxUs))
	t.row("pause as clients see it", micros(r.ClientsP50us), micros(r.ClientsMaxUs))
	t.row("longest wait during a move", micros(r.GapP50us), micros(r.GapMaxUs))
	t.row("longest wait in 500 ms without a move", micros(r.GapBeforeP50us), micros(r.GapBeforeMaxUs))
	t.row("duration of a move", time.Duration(r.MoveP50ms)*time.Millisecond, time.Duration(r.MoveMaxMs)*time.Millisecond)
	if err := t.flush(); err != nil {
		return err
	}
	fmt.Fprintln(out)
	t = newTable(out, "requests per second", "before", "during", "after", "part")
	rates := func(what string, before, during, after float64) {
		t.row(what, fmt.Sprintf("%.0f", before), fmt.Sprintf("%.0f", during), fmt.Sprintf("%.0f", after), fmt.Sprintf("%.2f", 2*during/(before+after)))
	}
	rates("on the moving shard", r.ShardBefore, r.ShardDuring, r.ShardAfter)
	rates("on the other shards", r.OthersBefore, r.OthersDuring, r.OthersAfter)
	if err := t.flush(); err != nil {
		return err
	}
	_, err := fmt.Fprintf(out, "\n%d moves, %d verified, of %s each; %d increments acknowledged, %d failed, %d lost, %d duplicated\n",
		r.Moves, r.Verified, bytesize.Text(max(0, r.Bytes)), r.Ops, r.Failed, r.Lost, r.Duplicated)
	return err
}
