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

// Requests to a bucket are retried after errors that may be temporary: broken connections, truncated responses, an
// overloaded or restarting server, and credentials that are being renewed. The pauses add up to about a minute.
const (
	triesMax = 10
	// triesBeforeContact applies until the server has responded once, because its address may be wrong.
	triesBeforeContact = 3
	// triesBeforeSuccess applies to credentials that have never worked, because they may be wrong. Its pauses add up to
	// about 1.5 seconds.
	triesBeforeSuccess = 5
	pauseFirst         = 100 * time.Millisecond
	pauseMax           = 15 * time.Second
	// responseTimeout limits the wait for the start of a response.
	responseTimeout = time.Minute
	// attemptTimeout limits a request and its whole response.
	attemptTimeout = 5 * time.Minute
)

// ErrUnavailable means that the server was unreachable or failing for a while. A later attempt may succeed.
var ErrUnavailable = errors.New("the server is away")

// unavailableError is ErrUnavailable with the reason.
type unavailableError struct{ error }

func (e unavailableError) Unwrap() []error { return []error{ErrUnavailable, e.error} }

// withRetries calls the function do until it succeeds, fails permanently, or runs out of attempts.
func (b *bucket) withRetries(ctx context.Context, do func(context.Context) error) error {
	var previousErr error
	for n := 1; ; n++ {
		err := attemptOnce(ctx, do)
		if err == nil || responseOf(err).StatusCode != 0 {
			b.hasResponded.Store(true)
		}
		switch {
		case err == nil:
			b.hasSucceeded.Store(true)
			return nil
		case isFinal(err):
			return err
		case ctx.Err() != nil && previousErr != nil:
			// Include the previous error, which is more informative than the cancellation.
			return fmt.Errorf("%w (%w)", ctx.Err(), previousErr)
		case ctx.Err() != nil:
			return err
		case lacksCredentials(err):
			if n == triesMax || (n >= triesBeforeSuccess && !b.hasSucceeded.Load()) {
				return explainCredentials(err)
			}
			// The library would reuse them until the time at which they claim to expire.
			b.credentials.Expire()
		case n == triesMax, n >= triesBeforeContact && !b.hasResponded.Load():
			return unavailableError{fmt.Errorf("%w (tried %d times)", err, n)}
		}
		previousErr = err
		pause := backoff.Backoff{First: pauseFirst, Max: pauseMax}.Delay(n - 1)
		_ = tick.Sleep(ctx, pause/2+rand.N(pause))
	}
}

func attemptOnce(ctx context.Context, do func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	return do(ctx)
}

// responseOf returns the server's error response. Its status is 0 if the server did not respond.
func responseOf(err error) (answer minio.ErrorResponse) {
	errors.As(err, &answer)
	return answer
}

// statusClientClosedRequest is how nginx and MinIO report a broken connection.
const statusClientClosedRequest = 499

// isFinal reports whether a request would fail again.
func isFinal(err error) bool {
	if errors.Is(err, ErrDamaged) {
		return true
	}
	if lacksCredentials(err) {
		return false
	}
	answer := responseOf(err)
	switch answer.Code {
	case "RequestTimeout", "IncompleteBody", "BadDigest", "XAmzContentSHA256Mismatch", "ConditionalRequestConflict", "OperationAborted",
		"Throttling", "ThrottlingException", "RequestLimitExceeded", "RequestThrottled":
		// These errors are temporary, despite their 4xx status.
		return false
	}
	switch answer.StatusCode {
	case http.StatusRequestTimeout, http.StatusTooManyRequests, statusClientClosedRequest:
		return false
	case http.StatusNotImplemented:
		return true
	}
	// Redirects are final too: 301 means that the bucket is in another region.
	return answer.StatusCode >= 300 && answer.StatusCode < 500
}
