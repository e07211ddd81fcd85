//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"

	"github.com/redis/go-redis/v9"
)

// staircase checks the order of Redis pipelines. In each round, one pipeline writes the round's number to several keys in
// turn. So no key may ever be ahead of an earlier one.
type staircase struct {
	name string

	// mu guards the fields below.
	mu sync.Mutex
	// firstRound names the current keys. A failed pipeline may take effect late or in part, so the next one gets new keys.
	firstRound int
	// isAcknowledged has the rounds whose writes have all succeeded.
	isAcknowledged map[int]bool
	outcomes       tally
	// reads counts the reads that have found a round at the last key.
	reads map[port]int
	// inversions describes the reads that have found a round at a key, but not at an earlier one.
	inversions map[int]string
}

const staircaseKeys = 8

func newStaircase(name string) *staircase {
	return &staircase{name: name, firstRound: 1, isAcknowledged: make(map[int]bool), reads: make(map[port]int), inversions: make(map[int]string)}
}

func (s *staircase) keys() (keys []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range staircaseKeys {
		keys = append(keys, fmt.Sprintf("%s-stair-%d-%d", s.name, s.firstRound, i))
	}
	return keys
}

// write sends the rounds, each through the next node.
func (s *staircase) write(ctx context.Context, nodes []*redis.Client, p pacer) {
	for round := 1; ctx.Err() == nil; round++ {
		opCtx, cancel := context.WithTimeout(context.Background(), opTimeout)
		_, err := nodes[round%len(nodes)].Pipelined(opCtx, func(pipe redis.Pipeliner) error {
			for _, key := range s.keys() {
				pipe.Set(opCtx, key, round, 0)
				if round%2 == 0 {
					pipe.StrLen(opCtx, key) // with reads between its writes, a pipeline runs at one leader
				}
			}
			return nil
		})
		cancel()
		s.mu.Lock()
		s.outcomes.add(effectOf(convertError(err)))
		if s.isAcknowledged[round] = err == nil; err != nil {
			s.firstRound = round + 1
		}
		s.mu.Unlock()
		p.rest(ctx, err == nil)
	}
}

// watch keeps reading the keys, the last one first. The function read must keep that order, or read one moment.
func (s *staircase) watch(ctx context.Context, read func(context.Context, []string) ([]string, error), p pacer) {
	for ctx.Err() == nil {
		keys := s.keys()
		slices.Reverse(keys)
		opCtx, cancel := context.WithTimeout(ctx, opTimeout)
		values, err := read(opCtx, keys)
		cancel()
		if err == nil {
			s.observe(p.port, keys, values)
		}
		p.rest(ctx, err == nil)
	}
}

func (s *staircase) observe(p port, keys, values []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	later := 0
	for _, value := range values {
		round, _ := strconv.Atoi(value) // 0 if the key is missing
		if round < later {
			s.inversions[later] = fmt.Sprintf("the keys %v have %q, although a pipeline wrote them from right to left", keys, values)
		}
		later = round
	}
	if values[0] != "" {
		s.reads[p]++
	}
}

func (s *staircase) checkProgress() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.outcomes.ok == 0 || s.reads[goPort] == 0 || s.reads[redisPort] == 0 {
		return fmt.Errorf("%s: only %d pipelines were answered, and these reads of their keys: %v", s.name, s.outcomes.ok, s.reads)
	}
	return nil
}

// check returns the inversions of acknowledged rounds. Call it after the load has stopped.
func (s *staircase) check() (problems []string) {
	for round, inversion := range s.inversions {
		if s.isAcknowledged[round] {
			problems = append(problems, inversion)
		}
	}
	return problems
}

// readInPipeline reads keys at a random node, with one GET each. A missing key has the value "".
func (cs *clients) readInPipeline(ctx context.Context, keys []string) ([]string, error) {
	pipe := cs.redis[rand.IntN(len(cs.redis))].Pipeline()
	var replies []*redis.StringCmd
	for _, key := range keys {
		replies = append(replies, pipe.Get(ctx, key))
	}
	if _, err := pipe.Exec(ctx); err != nil && !errors.Is(err, redis.Nil) {
		return nil, err
	}
	var values []string
	for _, reply := range replies {
		if err := reply.Err(); err != nil && !errors.Is(err, redis.Nil) {
			return nil, err
		}
		values = append(values, reply.Val())
	}
	return values, nil
}
