package reach

import (
	"context"
	"io"
	"time"
)

// race tries n ways to connect, and returns the first connection. Each way starts when an earlier one has failed, or
// has had its head start. If all fail, the error is that of way 0. n must be positive. The function connect must
// return when its context ends.
func race[C io.Closer](ctx context.Context, n int, headStart time.Duration, connect func(context.Context, int) (C, error)) (winner C, err error) {
	type result struct {
		way  int
		conn C
		err  error
	}
	ctx, cancel := context.WithCancel(ctx)
	results := make(chan result)
	started, running := 0, 0
	defer func() {
		cancel()
		for range running {
			if loser := <-results; loser.err == nil {
				loser.conn.Close()
			}
		}
	}()
	for started < n || running > 0 {
		var next <-chan time.Time
		if way := started; way < n {
			go func() {
				conn, err := connect(ctx, way)
				results <- result{way, conn, err}
			}()
			started++
			running++
			next = time.After(headStart)
		}
		select {
		case <-next:
		case r := <-results:
			running--
			if r.err == nil {
				return r.conn, nil
			}
			if r.way == 0 {
				err = r.err
			}
		}
	}
	return winner, err
}
