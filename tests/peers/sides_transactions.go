package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"
)

// timeoutsError is the number of a sender's calls that have timed out. Contention can cause that, so the row goes on.
type timeoutsError int

func (e timeoutsError) Error() string { return fmt.Sprintf("%d calls have timed out", int(e)) }

// multiKeySender sends MGET or MSET with c.keysEach random keys.
func (c clients) multiKeySender(r redis.Cmdable, m mix) sender {
	values := newValues(transactionKeys.valueBytes)
	return func(ctx context.Context) (int, error) {
		pipeline := r.Pipeline()
		for range c.depth {
			args := []any{"MGET"}
			if m == onlyWrites {
				args[0] = "MSET"
			}
			for i := range c.keysEach {
				if i >= c.commonKeys {
					i = rand.IntN(transactionKeys.count)
				}
				args = append(args, keyName(i))
				if m == onlyWrites {
					args = append(args, values.next())
				}
			}
			pipeline.Do(ctx, args...)
		}
		commands, _ := pipeline.Exec(ctx) // Each command has its own error.
		return countReplies(commands)
	}
}

// scriptSender sends EVAL with a random key and a value.
func (c clients) scriptSender(r redis.Cmdable) sender {
	values := newValues(transactionKeys.valueBytes)
	return func(ctx context.Context) (int, error) {
		key := keyName(rand.IntN(transactionKeys.count))
		return countReplies([]redis.Cmder{r.Eval(ctx, c.script, []string{key}, values.next())})
	}
}

// transferSender reads two random keys under WATCH, and swaps their values. A conflict counts as no request.
func transferSender(r *redis.Client) sender {
	return func(ctx context.Context) (succeeded int, err error) {
		from, to := keyName(rand.IntN(transactionKeys.count)), keyName(rand.IntN(transactionKeys.count))
		err = r.Watch(ctx, func(tx *redis.Tx) error {
			values, err := tx.MGet(ctx, from, to).Result()
			if err != nil {
				return err
			}
			_, err = tx.TxPipelined(ctx, func(p redis.Pipeliner) error {
				p.Set(ctx, from, values[1], 0 /* no expiry */)
				p.Set(ctx, to, values[0], 0 /* no expiry */)
				return nil
			})
			return err
		}, from, to)
		if errors.Is(err, redis.TxFailedErr) {
			return 0, nil
		}
		return 1, err
	}
}

// countReplies returns what a sender returns for the given commands.
func countReplies(commands []redis.Cmder) (succeeded int, _ error) {
	for _, command := range commands {
		switch err := command.Err(); {
		case err == nil:
			succeeded++
		case !redis.HasErrorPrefix(err, "NOTAPPLIED") && !redis.HasErrorPrefix(err, "UNKNOWN"):
			return succeeded, err
		}
	}
	if succeeded < len(commands) {
		return succeeded, timeoutsError(len(commands) - succeeded)
	}
	return succeeded, nil
}

// transactor is a process of testdata/transactor. It runs all callers of one side.
type transactor struct {
	command *exec.Cmd
	input   io.Closer
	reports *bufio.Reader
}

// buildTransactor builds the transactor with the client that belongs to the cluster's build.
func (c *testCluster) buildTransactor() (err error) {
	defer catchFatal(&err)
	side := sideNew
	if c.setup.product == baselineBuild {
		side = sideBefore
	}
	if c.transactorPath == "" {
		c.transactorPath, err = buildWithClient(rowHarness{&c.harness}, "transactor", side)
	}
	return err
}

func (c clients) startTransactor(target *testCluster) (*transactor, error) {
	command := exec.Command(target.transactorPath, "-servers", strings.Join(target.nodes.Servers(), ","),
		"-workload", c.workload, "-clients", strconv.Itoa(c.count), "-callers", strconv.Itoa(c.callersEach))
	command.Stderr = os.Stderr
	input, inErr := command.StdinPipe()
	reports, outErr := command.StdoutPipe()
	if err := errors.Join(inErr, outErr, command.Start()); err != nil {
		return nil, err
	}
	return &transactor{command, input, bufio.NewReader(reports)}, nil
}

// readReport is a sender. It returns the calls that have ended since the previous report.
func (t *transactor) readReport(context.Context) (succeeded int, _ error) {
	var timedOut int
	if _, err := fmt.Fscanln(t.reports, &succeeded, &timedOut); err != nil {
		return 0, fmt.Errorf("the transactor has ended: %w", err)
	}
	if timedOut > 0 {
		return succeeded, timeoutsError(timedOut)
	}
	return succeeded, nil
}

// Close waits for the calls in progress, so that the servers have no work left when the next row begins.
func (t *transactor) Close() error {
	t.input.Close()
	return t.command.Wait()
}
