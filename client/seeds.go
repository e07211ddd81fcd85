package client

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"
)

const (
	// seedHeadStart is how long one address is tried alone, and the time between two waves. It is long enough for most
	// handshakes, so that a client usually makes only one connection.
	seedHeadStart = 250 * time.Millisecond
	// seedWave is how many further addresses are tried after each seedHeadStart.
	seedWave = 8
)

// shuffledSeeds returns the seeds in random order, without duplicates. Seeds are the addresses in Options.Servers, at which
// a client gets its first shard map.
func shuffledSeeds(addrs []string) []string {
	addrs = slices.Compact(slices.Sorted(slices.Values(addrs)))
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	return addrs
}

// watchedStream is a stream of shard maps from one node with its connection, or an attempt to open one.
type watchedStream struct {
	mapStream
	addr   string
	cancel context.CancelFunc
	// release gives the connection back. It is nil if there is none.
	release func()
}

func (s *watchedStream) close() {
	s.cancel()
	if s.release != nil {
		s.release()
	}
}

// raceSeeds returns a stream at the address for which the function open succeeds first, or nil. It tries the addresses in
// order: the next one after each failure, and a wave of them whenever seedHeadStart has passed. So addresses that never
// respond cause only a short delay. It calls onFailure for each attempt that fails before one has succeeded.
func raceSeeds(
	ctx context.Context, addrs []string, open func(context.Context, *watchedStream) error, onFailure func(addr string, err error),
) (winner *watchedStream) {
	type result struct {
		stream *watchedStream
		err    error
	}
	results := make(chan result)
	running := make(map[*watchedStream]bool)
	startNext := func(count int) {
		for ; count > 0 && len(addrs) > 0 && winner == nil && ctx.Err() == nil; count-- {
			attemptCtx, cancel := context.WithCancel(ctx)
			s := &watchedStream{addr: addrs[0], cancel: cancel}
			addrs = addrs[1:]
			running[s] = true
			go func() { results <- result{s, open(attemptCtx, s)} }()
		}
	}
	waves := time.NewTicker(seedHeadStart)
	defer waves.Stop()
	for startNext(1); len(running) > 0; {
		select {
		case <-waves.C:
			startNext(seedWave)
		case r := <-results:
			delete(running, r.stream)
			switch {
			case winner != nil || ctx.Err() != nil:
				r.stream.close()
			case r.err != nil:
				r.stream.close()
				onFailure(r.stream.addr, r.err)
				startNext(1)
			default:
				winner = r.stream
				for loser := range running {
					loser.cancel()
				}
			}
		}
	}
	return winner
}
