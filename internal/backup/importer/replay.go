package importer

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/backup/aof"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// flushes records the last flush of each database in an AOF. An import does not run such a flush, but skips the writes
// that it would erase. The flush may be too large for a transaction, and would also delete the keys of other inputs.
//
// The commands of an AOF are numbered from 1, and its base has the number 0.
type flushes struct {
	lastFlushAll int64
	byDatabase   map[int]int64
	// hasCrossedDatabases is true if a key has been moved or copied between databases since the last FLUSHALL. Such a
	// key may outlive the database that it came from, so each later FLUSHDB has to run.
	hasCrossedDatabases bool
}

// observe takes note of the command with the given number.
func (f *flushes) observe(number int64, c *aof.Command) {
	switch {
	case c.HasName("flushall"):
		*f = flushes{lastFlushAll: number}
	case c.HasName("flushdb") && !f.hasCrossedDatabases:
		if f.byDatabase == nil {
			f.byDatabase = make(map[int]int64)
		}
		f.byDatabase[c.Database] = number
	case c.HasName("swapdb"), c.HasName("move"), c.HasName("copy") && catalog.FindAtLeader(c.Args).Others(c.Args) != nil:
		f.hasCrossedDatabases = true
	}
}

// erases reports whether a flush undoes what the command with the given number has written to a database.
func (f *flushes) erases(number int64, database int) bool {
	last := max(f.lastFlushAll, f.byDatabase[database])
	return last > 0 && number <= last
}

// scan finds the flushes of the logs. If the last log ends within a command or a transaction, scan drops that tail as
// a server would, and returns its size.
func (in *input) scan(ctx context.Context) (tailBytes int, err error) {
	in.flushes = flushes{}
	number := int64(0)
	for i, l := range in.logs {
		completeBytes, err := aof.Walk(l.data, l.start, func(c *aof.Command) error {
			number++
			in.flushes.observe(number, c)
			return ctx.Err()
		})
		switch {
		case err != nil:
			return 0, fmt.Errorf("%s: %w", l.name, err)
		case completeBytes == len(l.data):
		case i < len(in.logs)-1:
			return 0, fmt.Errorf("%s is cut off after byte %d, and is not the last file of its AOF", l.name, completeBytes)
		default:
			in.logs[i].data = l.data[:completeBytes]
			// Scan again, because the dropped tail may have contained a flush.
			_, err = in.scan(ctx)
			return len(l.data) - completeBytes, err
		}
	}
	return 0, nil
}

// eachCommand visits the commands of an input that no later flush erases, and reports its progress.
func (im *Import) eachCommand(ctx context.Context, in *input, visit func(*log, *aof.Command) error) error {
	number := int64(0)
	for _, l := range in.logs {
		countedBytes := l.start
		onCommand := func(c *aof.Command) error {
			number++
			im.done.Add(int64(c.End - countedBytes))
			countedBytes = c.End
			err := ctx.Err()
			if err != nil {
				return err
			}
			if in.flushes.erases(number, c.Database) && !c.HasName("function") {
				return nil
			}
			return visit(&l, c)
		}
		err := catchFaults(func() error {
			completeBytes, err := aof.Walk(l.data, l.start, onCommand)
			if err == nil && completeBytes < len(l.data) {
				return errFileChanged
			}
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", l.name, err)
		}
	}
	return nil
}

// replay applies the logs of the inputs as if a master had sent them. It returns the position after the last command,
// which still says that the cluster has no complete copy.
func (im *Import) replay(ctx context.Context, inputs []*input, start position) (position, error) {
	r, w := io.Pipe()
	var feeding sync.WaitGroup
	defer feeding.Wait()
	defer r.Close()
	feeding.Go(func() { w.CloseWithError(im.feed(ctx, inputs, w)) })
	a := applier{stream: &stream{im: im}, queue: queue{take: r.Read}, position: start, targetSteps: stepsMin, stepLimit: stepsMax}
	for a.queue.fill(); len(a.queue.steps) > 0; a.queue.fill() {
		if err := a.tryCommit(ctx, a.queue.next(a.targetSteps, a.stepLimit)); err != nil {
			return a.position, err
		}
	}
	if !errors.Is(a.queue.stopErr, io.EOF) {
		return a.position, a.queue.stopErr
	}
	return a.position, nil
}

// feed writes the commands of the inputs as one stream.
func (im *Import) feed(ctx context.Context, inputs []*input, w io.Writer) error {
	out := bufio.NewWriterSize(w, bufferGrowBytes)
	selectedDatabase := 0
	for _, in := range inputs {
		err := im.eachCommand(ctx, in, func(_ *log, c *aof.Command) error {
			b := out.AvailableBuffer()
			if c.Database != selectedDatabase {
				b = remote.AppendCommand(b, "SELECT", strconv.Itoa(c.Database))
				selectedDatabase = c.Database
			}
			// Copy the mapped bytes here, because only this goroutine recovers from memory faults. See catchFaults.
			_, err := out.Write(append(b, c.Raw...))
			return err
		})
		if err != nil {
			return err
		}
	}
	return out.Flush()
}
