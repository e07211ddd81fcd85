package repository

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Requests to a bucket are repeated after errors that may be temporary: broken connections, answers
// that are cut, a server that is overloaded or restarts. The pauses add up to about a minute.
const (
	tries      = 10
	triesFirst = 3 // before the server has ever answered: its address may be wrong
	pauseFirst = 100 * time.Millisecond
	pauseMax   = 15 * time.Second
	answerTime = time.Minute     // for an answer to begin
	tryTime    = 5 * time.Minute // for a request and its whole answer
)

// ErrAway: the server could not be reached, or could not do anything, for a while. Later it may.
var ErrAway = errors.New("the server is away")

// awayError is ErrAway with the reason.
type awayError struct{ error }

func (e awayError) Unwrap() []error { return []error{ErrAway, e.error} }

// try runs do until it succeeds or has failed for good.
func (b *bucket) try(ctx context.Context, do func(context.Context) error) error {
	var before error
	for n := 1; ; n++ {
		err := once(ctx, do)
		if err == nil || answerOf(err).StatusCode != 0 {
			b.reached.Store(true)
		}
		switch {
		case err == nil || isFinal(err):
			return err
		case ctx.Err() != nil && before != nil: // it says more
			return fmt.Errorf("%w (%w)", ctx.Err(), before)
		case ctx.Err() != nil:
			return err
		case n == tries || n == triesFirst && !b.reached.Load():
			return awayError{fmt.Errorf("%w (tried %d times)", err, n)}
		}
		before = err
		pause := backoff.Backoff{First: pauseFirst, Most: pauseMax}.Wait(n - 1)
		_ = tick.Sleep(ctx, pause/2+rand.N(pause))
	}
}

func once(ctx context.Context, do func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, tryTime)
	defer cancel()
	return do(ctx)
}

// answerOf returns what the server said. The status is 0 if it did not answer.
func answerOf(err error) (answer minio.ErrorResponse) {
	errors.As(err, &answer)
	return answer
}

// isFinal reports whether a request would fail again.
func isFinal(err error) bool {
	if errors.Is(err, ErrDamaged) {
		return true
	}
	answer := answerOf(err)
	switch answer.Code {
	case "RequestTimeout", "IncompleteBody", "BadDigest", "ConditionalRequestConflict", "OperationAborted":
		return false // although the status says that the request is wrong
	}
	switch answer.StatusCode {
	case http.StatusRequestTimeout, http.StatusTooManyRequests:
		return false
	case http.StatusNotImplemented:
		return true
	}
	return answer.StatusCode >= 300 && answer.StatusCode < 500 // 301: the bucket is in another region
}
