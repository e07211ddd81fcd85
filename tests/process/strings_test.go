//go:build process && long

package process

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// stringChangeDuration is how long TestLargeStrings changes strings.
const stringChangeDuration = 20 * time.Second

// largeText is a large string in the cluster, together with its expected contents. Only one client changes it.
type largeText struct {
	t       *testing.T
	client  *redis.Client
	key     string
	want    []byte
	retries int
}

// retry repeats a command until it succeeds. If ctx ends first, it fails the test.
func (s *largeText) retry(ctx context.Context, command func() error) {
	for err := command(); err != nil; err = command() {
		if ctx.Err() != nil {
			s.t.Errorf("a command on %s has not succeeded in time: %v", s.key, err)
			return
		}
		s.retries++
	}
}

// overwrite overwrites a part of the string. SETRANGE is idempotent, so it can be retried.
func (s *largeText) overwrite(ctx context.Context, offset int, part string) {
	s.retry(ctx, func() error { return s.client.SetRange(ctx, s.key, int64(offset), part).Err() })
	copy(s.want[offset:], part)
}

// setBit is like overwrite, for a single bit.
func (s *largeText) setBit(ctx context.Context, bitOffset, bit int) {
	s.retry(ctx, func() error { return s.client.SetBit(ctx, s.key, int64(bitOffset), bit).Err() })
	s.want[bitOffset/8] = s.want[bitOffset/8]&^(128>>(bitOffset%8)) | byte(bit<<7>>(bitOffset%8))
}

// appendPart appends to the string. After an error, it checks the length to find out whether the append took effect.
func (s *largeText) appendPart(ctx context.Context, part string) {
	mayHaveAppended := false
	s.retry(ctx, func() error {
		if mayHaveAppended {
			if length, err := s.client.StrLen(ctx, s.key).Result(); err != nil || int(length) != len(s.want) {
				return err
			}
		}
		mayHaveAppended = true
		return s.client.Append(ctx, s.key, part).Err()
	})
	s.want = append(s.want, part...)
}

// TestLargeStrings changes parts of large strings while nodes are killed and restarted, and the strings' shards move.
// In the end, every node must return the expected contents.
func TestLargeStrings(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	var running sync.WaitGroup
	defer running.Wait()
	// The last commands get time to finish after ctx has ended, so that their outcome is known.
	commandCtx, cancel := context.WithTimeout(t.Context(), stringChangeDuration+wait.Deadline)
	defer cancel()
	ctx, stop := context.WithTimeout(commandCtx, stringChangeDuration)
	defer stop()
	texts := make([]*largeText, 2)
	for i := range texts {
		s := &largeText{t: t, key: fmt.Sprint("text", i), want: make([]byte, 5_000_001)}
		s.client = c.RedisWith(redis.Options{Addr: c.RESP(0), PoolSize: 1})
		texts[i] = s
		running.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(i), 0))
			s.setBit(commandCtx, 40_000_000, 1)
			for ctx.Err() == nil {
				switch rng.IntN(4) {
				case 0:
					s.appendPart(commandCtx, strings.Repeat(fmt.Sprint(rng.IntN(10)), rng.IntN(20_000)))
				case 1:
					s.overwrite(commandCtx, rng.IntN(4_900_000), strings.Repeat("x", 1+rng.IntN(50_000)))
				default:
					s.setBit(commandCtx, rng.IntN(40_000_000), rng.IntN(2))
				}
			}
		})
	}
	moves := 0
	for round := 0; ctx.Err() == nil; round++ {
		victim := 1 + round%2
		c.Kill(victim)
		for _, s := range texts {
			shard := shardmap.Shard([]byte(s.key), shardmap.ShardsDefault)
			if _, _, code := c.Run("shard", "move", fmt.Sprint(shard), fmt.Sprint(2+round%3), "--server", c.GRPC(0)); code == 0 {
				moves++
			}
		}
		c.Start(victim)
		c.WaitReady(victim)
	}
	running.Wait()
	for i := range c.Nodes {
		for _, s := range texts {
			got, err := c.Redis(i).Get(t.Context(), s.key).Result()
			if err != nil || got != string(s.want) {
				t.Errorf("node %d returns %d bytes of %s that are not the %d expected (%v)", i+1, len(got), s.key, len(s.want), err)
			}
		}
	}
	t.Logf("%d moves were started, and %d commands sent again", moves, texts[0].retries+texts[1].retries)
}
