package bench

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
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// MovesResult is the result of a [MoveBench]. Other programs read it as JSON.
type MovesResult struct {
	Moves    int `json:"moves"`
	Verified int `json:"verified"`
	// Ops is the number of acknowledged increments on the moving shard.
	Ops    int64 `json:"ops"`
	Failed int64 `json:"failed"`
	// Duplicated counts increments that took effect without being acknowledged.
	Duplicated int64 `json:"duplicated"`
	// Lost counts increments that were acknowledged but did not take effect.
	Lost int64 `json:"lost"`
	// The Pause fields measure the pause that the cluster reports, from HandOff at the source to Activate at the
	// target. The Clients fields measure the pause that clients see, from the old group's last response to the new
	// group's first.
	PauseP50us   int64 `json:"pause_p50_us"`
	PauseMaxUs   int64 `json:"pause_max_us"`
	ClientsP50us int64 `json:"clients_p50_us"`
	ClientsMaxUs int64 `json:"clients_max_us"`
	// The Gap fields measure the longest time without a response during a whole move. For comparison, the GapBefore
	// fields measure the same over periods of gapSpan without moves.
	GapP50us       int64 `json:"gap_p50_us"`
	GapMaxUs       int64 `json:"gap_max_us"`
	GapBeforeP50us int64 `json:"gap_before_p50_us"`
	GapBeforeMaxUs int64 `json:"gap_before_max_us"`
	// These are the requests per second before, during and after the moves. A store slows down as it fills, so the
	// baseline is measured at both ends.
	ShardBefore  float64 `json:"shard_ops_per_s_before"`
	ShardDuring  float64 `json:"shard_ops_per_s_during"`
	ShardAfter   float64 `json:"shard_ops_per_s_after"`
	OthersBefore float64 `json:"others_ops_per_s_before"`
	OthersDuring float64 `json:"others_ops_per_s_during"`
	OthersAfter  float64 `json:"others_ops_per_s_after"`
	// Seconds is the total duration of all moves.
	Seconds   float64 `json:"seconds"`
	MoveP50ms int64   `json:"move_p50_ms"`
	MoveMaxMs int64   `json:"move_max_ms"`
	// Bytes is the size of the shard in the last move.
	Bytes int64 `json:"bytes"`
}

// movingKeys is the number of counters in the moving shard.
const movingKeys = 256

// gapSpan is roughly the duration of a move.
const gapSpan = 500 * time.Millisecond

// ServingGroups returns the sorted IDs of the groups that have shards.
func ServingGroups(m *shardmap.Map) []uint64 {
	var groups []uint64
	for _, a := range m.Shards {
		if a.Group != 0 && !slices.Contains(groups, uint64(a.Group)) {
			groups = append(groups, uint64(a.Group))
		}
	}
	slices.Sort(groups)
	return groups
}

// MoveBench moves one shard back and forth between two groups. Meanwhile, half of the clients increment counters in
// that shard, and the others run the workload on all other shards.
type MoveBench struct {
	Cluster *admin.Client
	Client  *client.Client
	// Store receives the load on the other shards.
	Store Store
	// Workload.Duration is the time for which the load is measured before the moves, and again after them.
	Workload Workload
	Moves    int
	// Progress receives a line for each move.
	Progress io.Writer

	shard            shardmap.ShardID
	counters         *Counters
	otherShardsMeter *Meter
	// lastOps and lastSampled are the number of increments and the time at the last call of rates.
	lastOps     int64
	lastSampled time.Time
}

// Run runs the benchmark. The map must have at least two serving groups. The caller deletes [MovingKeys] afterwards.
func (b *MoveBench) Run(ctx context.Context, m *shardmap.Map) (r MovesResult, err error) {
	sharding := m.Sharding()
	b.shard = sharding.Shard([]byte("bench-moving"))
	keys := MovingKeys()
	initial := make([]int64, len(keys))
	for i, key := range keys {
		item, err := b.Client.Get(ctx, key)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return r, b.Cluster.Explain(ctx, err)
		}
		initial[i], _ = strconv.ParseInt(string(item.Value), 10, 64)
	}
	halfLoad := b.Workload
	halfLoad.Clients = max(1, halfLoad.Clients/2)
	halfLoad.Duration = time.Hour
	halfLoad.Skip = func(key []byte) bool { return sharding.Shard(key) == b.shard }
	b.counters = NewCounters(b.Client, keys)
	b.otherShardsMeter = NewMeter(halfLoad.Clients)
	loadCtx, stop := context.WithCancel(ctx)
	var loads sync.WaitGroup
	loads.Go(func() { b.counters.Run(loadCtx, halfLoad.Clients*halfLoad.Pipeline) })
	loads.Go(func() { _, _ = Run(loadCtx, b.Store, halfLoad, b.otherShardsMeter) })
	defer loads.Wait()
	defer stop()

	b.rates() // Start the first measurement.
	if err := b.beforeMoves(ctx, &r); err != nil {
		return r, err
	}
	began := time.Now()
	if err := b.runMoves(ctx, ServingGroups(m), &r); err != nil {
		return r, err
	}
	r.Seconds = time.Since(began).Seconds()
	r.ShardDuring, r.OthersDuring = b.rates()
	if err := sleep(ctx, b.Workload.Duration); err != nil {
		return r, err
	}
	r.ShardAfter, r.OthersAfter = b.rates()
	stop()
	loads.Wait()
	var failure error
	r.Ops = b.counters.Ops()
	r.Failed, failure = b.counters.Failures()
	if failure != nil {
		fmt.Fprintf(b.Progress, "flotilla: %d increments failed; one error: %s\n", r.Failed, admin.OneLine(failure))
	}
	read := func(ctx context.Context, key string) ([]byte, error) {
		item, err := b.Client.Get(ctx, key)
		if errors.Is(err, client.ErrNotFound) {
			err = nil
		}
		return item.Value, err
	}
	r.Duplicated, r.Lost, err = b.counters.Check(ctx, read, initial)
	return r, err
}

// beforeMoves measures the load without moves.
func (b *MoveBench) beforeMoves(ctx context.Context, r *MovesResult) error {
	var gaps []int64
	for began := time.Now(); time.Since(began) < b.Workload.Duration; {
		b.counters.Gaps()
		if err := sleep(ctx, min(b.Workload.Duration, gapSpan)); err != nil {
			return err
		}
		gap, _ := b.counters.Gaps()
		gaps = append(gaps, gap.Microseconds())
	}
	r.GapBeforeP50us, r.GapBeforeMaxUs = medianAndMax(gaps)
	r.ShardBefore, r.OthersBefore = b.rates()
	return nil
}

// MovingKeys returns the names of the counters that a [MoveBench] increments.
func MovingKeys() (keys []string) {
	for i := range movingKeys {
		keys = append(keys, fmt.Sprintf("{bench-moving}%d", i))
	}
	return keys
}

func sleep(ctx context.Context, d time.Duration) error {
	if tick.Sleep(ctx, d) != nil {
		return errors.New("stopped")
	}
	return nil
}

// rates returns the requests per second since the previous call, on the moving shard and on the others.
func (b *MoveBench) rates() (shard, others float64) {
	now := time.Now()
	seconds := now.Sub(b.lastSampled).Seconds()
	ops := b.counters.Ops()
	shard = float64(ops-b.lastOps) / seconds
	others = b.otherShardsMeter.Recent(seconds).OpsPerS
	b.lastOps = ops
	b.lastSampled = now
	return shard, others
}

func (b *MoveBench) runMoves(ctx context.Context, groups []uint64, r *MovesResult) error {
	var pauses, clientPauses, gaps, durations []int64
	m, err := b.Client.WaitMap(ctx)
	if err != nil {
		return b.Cluster.Explain(ctx, err)
	}
	current := uint64(m.Shards[b.shard].Group)
	for i := range b.Moves {
		to := groups[0]
		if to == current {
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
		clientPauses = append(clientPauses, handOver.Microseconds())
		durations = append(durations, time.Since(began).Milliseconds())
		pauses = append(pauses, move.PauseUs)
		r.Moves++
		r.Bytes = move.BytesTotal
		if move.Verified {
			r.Verified++
			current = move.To // The client's map may be stale.
		}
		fmt.Fprintf(b.Progress, "move %d of %d: %d ms, pause %v, clients %v, %d bytes\n", i+1, b.Moves, durations[i],
			time.Duration(move.PauseUs)*time.Microsecond, handOver.Round(time.Microsecond), move.BytesTotal)
	}
	// Unpin the shard.
	if _, err := b.Cluster.MoveShard(ctx, &flotillav1.MoveShardRequest{Shard: uint64(b.shard)}); err != nil {
		return err
	}
	r.PauseP50us, r.PauseMaxUs = medianAndMax(pauses)
	r.ClientsP50us, r.ClientsMaxUs = medianAndMax(clientPauses)
	r.GapP50us, r.GapMaxUs = medianAndMax(gaps)
	r.MoveP50ms, r.MoveMaxMs = medianAndMax(durations)
	return nil
}

// move moves the shard and waits until the move has ended.
func (b *MoveBench) move(ctx context.Context, to uint64) (*flotillav1.Move, error) {
	response, err := b.Cluster.MoveShard(ctx, &flotillav1.MoveShardRequest{Shard: uint64(b.shard), ToGroup: to})
	if err != nil {
		return nil, err
	}
	for {
		moves, _, err := b.Cluster.Moves(ctx, true /* brief */)
		if err != nil {
			return nil, err
		}
		i := slices.IndexFunc(moves, func(m *flotillav1.Move) bool { return m.Id == response.MoveId })
		if i >= 0 && moves[i].Ended != "" {
			return moves[i], nil
		}
		if err := sleep(ctx, 50*time.Millisecond); err != nil {
			return nil, err
		}
	}
}

func medianAndMax(values []int64) (median, highest int64) {
	if len(values) == 0 {
		return -1, -1
	}
	slices.Sort(values)
	return values[len(values)/2], values[len(values)-1]
}
