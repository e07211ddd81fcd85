package importer

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/hashslot"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// firstKey is the position key of the first master, in database 0. The keys of further masters append ":1" and so on.
const firstKey = backup.ImportKey

func positionKey(master int) string {
	if master == 0 {
		return firstKey
	}
	return firstKey + ":" + strconv.Itoa(master)
}

func isPositionKey(name []byte) bool {
	rest, hasPrefix := bytes.CutPrefix(name, []byte(firstKey))
	return hasPrefix && (len(rest) == 0 || rest[0] == ':')
}

// cursor is a point between two commands of a stream.
type cursor struct {
	Offset int64 `json:"offset"`
	// Database is the currently selected database.
	Database int `json:"database"`
	// InTransaction is true between MULTI and EXEC. In a position, it means that the cluster has only a part of that
	// transaction.
	InTransaction bool `json:"torn,omitempty"`
}

// position is an import's checkpoint, stored as JSON in a key of the cluster. It records how much of one Redis master's
// data the cluster has: first a copy (a full dump of its keys), then its replication stream up to an offset.
type position struct {
	// RunID identifies the process that owns the position.
	RunID string `json:"run"`
	// ID is the replication ID. It is empty until the cluster has a complete copy.
	ID string `json:"id,omitempty"`
	cursor
	// Time is the master's time up to which the cluster has all writes, in Unix milliseconds.
	Time int64 `json:"time"`
	// Masters is the number of position keys.
	Masters int `json:"masters"`
	// Slots has the master's slot ranges in a Redis Cluster.
	Slots string `json:"slots,omitempty"`
	// Rank is the rank of the process that is writing a copy. A process with a higher rank makes the cluster refuse the
	// writes of lower ranks. See backup.Target.SetRank.
	Rank uint64 `json:"rank,omitempty"`
	// HasPending is true if the process had received transactions beyond this position.
	HasPending bool `json:"more,omitempty"`

	// Servers has the addresses of the master and of its replicas, past and present, separated by spaces.
	Servers string `json:"servers,omitempty"`
	// TLS is true if the import connects to them with TLS.
	TLS bool `json:"tls,omitempty"`
	// MayBeOnlyCopy is true if a command has found that the source may have lost keys which the cluster has.
	MayBeOnlyCopy bool      `json:"only_copy,omitempty"`
	Evictions     evictions `json:"evictions,omitzero"`
	// IdleBytes is how many bytes just before Offset are known to change no key, such as those of pings.
	IdleBytes int64 `json:"idle,omitempty"`
	// HasDiscardedWrites is true if a copy from a new master has replaced writes that this master lacked.
	HasDiscardedWrites bool `json:"discarded,omitempty"`
	// EndedRunID is the RunID of the last process that has stopped by itself.
	EndedRunID string `json:"ended,omitempty"`

	// version is the version of the key, or 0 if it does not exist.
	version uint64
	// sealed is true once Import.seal has recorded that the cluster has all writes.
	sealed bool
}

// sealMark follows the JSON of a sealed position.
const sealMark = " sealed"

func (p *position) isCopying() bool { return p.ID == "" }

// lastWrite returns the offset that a server must have reached to have all writes of the position.
func (p *position) lastWrite() int64 { return p.Offset - p.IdleBytes }

// hasEnded reports whether it is certain that no process applies commands at the position.
func (p *position) hasEnded() bool { return p.EndedRunID != "" && p.EndedRunID == p.RunID }

// remembers reports whether an address is among Servers.
func (p *position) remembers(addr string) bool {
	return slices.Contains(strings.Fields(p.Servers), addr)
}

// sourceURL returns the URL of the source, for the commands that messages suggest. If no address is known, it returns
// the placeholder "SOURCE".
func (p *position) sourceURL() string {
	switch addr, _, _ := strings.Cut(p.Servers, " "); {
	case addr == "":
		return "SOURCE"
	case p.TLS:
		return "rediss://" + addr
	default:
		return "redis://" + addr
	}
}

// filesPrefix begins the ID in the position of an import from files.
const filesPrefix = "file "

func (p *position) isFromFiles() bool { return strings.HasPrefix(p.ID, filesPrefix) }

func (p *position) point() remote.Point { return remote.Point{ID: p.ID, Offset: p.Offset} }

func (p *position) encode() []byte {
	// Marshaling these plain fields cannot fail.
	b, _ := json.Marshal(p)
	if p.sealed {
		b = append(b, sealMark...)
	}
	return b
}

// Timeouts of requests to the cluster.
const (
	requestTimeout = 10 * time.Second
	// outageMax is how long a request is retried. It matches the limit in package backup.
	outageMax = 2 * time.Minute
)

var retryPauses = backoff.Backoff{First: 50 * time.Millisecond, Max: time.Second}

// isFinal reports whether a request to the cluster would fail again.
func isFinal(err error) bool {
	return errors.Is(err, client.ErrInvalid) || errors.Is(err, client.ErrDenied) || errors.Is(err, client.ErrNoSpace) ||
		errors.Is(err, client.ErrOtherCluster) || errors.Is(err, client.ErrClosed) || errors.Is(err, errOtherImporter)
}

// withRetries retries a request while the cluster is unavailable, for up to outageMax.
func withRetries(ctx context.Context, request func(context.Context) error) error {
	for tries, began := 0, time.Now(); ; tries++ {
		attemptCtx, cancel := context.WithTimeout(ctx, requestTimeout)
		err := request(attemptCtx)
		cancel()
		if err == nil || isFinal(err) || time.Since(began) > outageMax {
			return err
		}
		if err := tick.Sleep(ctx, retryPauses.Delay(tries)); err != nil {
			return err
		}
	}
}

// positionStore reads and changes the positions in the cluster, on behalf of one process.
type positionStore struct {
	client *client.Client
	// runID identifies this process in positions.
	runID string
}

// read returns the zero position if the key does not exist.
func (ps *positionStore) read(ctx context.Context, master int) (p position, err error) {
	var item client.Item
	err = withRetries(ctx, func(ctx context.Context) (err error) {
		if item, err = ps.client.Get(ctx, positionKey(master)); errors.Is(err, client.ErrNotFound) {
			return nil
		}
		return err
	})
	if err != nil || item.Version == 0 {
		return p, err
	}
	value := item.Value
	for bytes.HasSuffix(value, []byte(sealMark)) {
		value = value[:len(value)-len(sealMark)]
	}
	if json.Unmarshal(value, &p) != nil || p.Masters < 1 || p.Masters > hashslot.Count {
		return position{}, stuckErrorf("the key %s was not written by flotilla import", positionKey(master))
	}
	p.version = item.Version
	p.sealed = len(value) < len(item.Value) && !p.isCopying()
	return p, nil
}

// readAll returns at least one position.
func (ps *positionStore) readAll(ctx context.Context) (positions []position, err error) {
	for i := 0; i == 0 || i < positions[0].Masters; i++ {
		p, err := ps.read(ctx, i)
		if err != nil {
			return nil, err
		}
		positions = append(positions, p)
	}
	return positions, nil
}

// swap replaces the positions atomically, and returns the new ones with their versions. It returns errOtherImporter if
// an old position has changed or is sealed. The slice next must be at least as long as the slice old.
func (ps *positionStore) swap(ctx context.Context, old, next []position) (stored []position, err error) {
	if old[0].sealed {
		return nil, errOtherImporter
	}
	err = withRetries(ctx, func(ctx context.Context) error {
		txn := ps.client.Txn()
		for i := range next {
			next[i].RunID = ps.runID
			next[i].Masters = len(next)
			if i < len(old) {
				txn.If(client.VersionIs(positionKey(i), old[i].version))
			}
			txn.Then(client.PutOp(positionKey(i), next[i].encode()))
		}
		_, err := txn.Commit(ctx)
		return err
	})
	if err == nil {
		// Read the result back, because the compare also fails if an earlier attempt has succeeded.
		stored, err = ps.readAll(ctx)
	}
	isSame := func(a, b position) bool { return bytes.Equal(a.encode(), b.encode()) }
	if err == nil && !slices.EqualFunc(stored, next, isSame) {
		return nil, errOtherImporter
	}
	return stored, err
}

// claimTries limits the attempts of claim, which can race with the last transactions of a killed process.
const claimTries = 3

// claim writes this process's ID into the positions, which stops any other importer.
func (ps *positionStore) claim(ctx context.Context) (claimed []position, err error) {
	for range claimTries {
		var old []position
		if old, err = ps.readAll(ctx); err != nil {
			return nil, err
		}
		if claimed, err = ps.swap(ctx, old, slices.Clone(old)); !errors.Is(err, errOtherImporter) {
			break
		}
	}
	return claimed, err
}

func (ps *positionStore) deleteAll(ctx context.Context) error {
	positions, err := ps.readAll(ctx)
	if err != nil || positions[0].version == 0 {
		return err
	}
	return withRetries(ctx, func(ctx context.Context) error {
		txn := ps.client.Txn()
		for i := range positions {
			txn.Then(client.DeleteOp(positionKey(i)))
		}
		_, err := txn.Commit(ctx)
		return err
	})
}

// commit makes one attempt to run commands and update a position in one transaction. It cannot use the client's typed
// methods, because the commands may use several databases.
func (ps *positionStore) commit(ctx context.Context, master int, version uint64, next position, steps []step) error {
	key := []byte(positionKey(master))
	q := &flotillav1.Request{
		Compares: []*flotillav1.Compare{{Target: flotillav1.Compare_VERSION, Key: key, Version: version}},
	}
	add := func(run *flotillav1.Run) { q.Ops = append(q.Ops, &flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}}) }
	for _, s := range steps {
		if s.run != nil {
			add(s.run)
		}
	}
	// Set the position last, because a FLUSHDB among the steps would delete it.
	add(&flotillav1.Run{Args: [][]byte{[]byte("SET"), key, next.encode()}, Keys: []uint32{1}})
	q.TimeoutMs = uint32((requestTimeout + limits.ExtraTime(bytesOf(steps))).Milliseconds())
	return ps.submit(ctx, q)
}

// runOnFirst runs a Redis command on the key of the first position, unless the key has changed since p was read.
func (ps *positionStore) runOnFirst(ctx context.Context, p position, command string, args ...string) error {
	key := []byte(firstKey)
	run := &flotillav1.Run{Args: [][]byte{[]byte(command), key}, Keys: []uint32{1}}
	for _, arg := range args {
		run.Args = append(run.Args, []byte(arg))
	}
	return withRetries(ctx, func(ctx context.Context) error {
		return ps.submit(ctx, &flotillav1.Request{
			Compares:  []*flotillav1.Compare{{Target: flotillav1.Compare_VERSION, Key: key, Version: p.version}},
			Ops:       []*flotillav1.Op{{Op: &flotillav1.Op_Run{Run: run}}},
			TimeoutMs: uint32(requestTimeout.Milliseconds()),
		})
	})
}

func (ps *positionStore) submit(ctx context.Context, q *flotillav1.Request) error {
	answer := make(chan error, 1)
	ps.client.Submit(q, func(_ *flotillav1.Response, err error) { answer <- err })
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return fmt.Errorf("a transaction is under way: %w", ctx.Err())
	}
}

// errNoCopy means that the cluster cannot be opened yet.
var errNoCopy = errors.New("the cluster has no whole copy: flotilla import is still copying, or is being abandoned")

// seal records that the cluster has all writes. From then on no importer replaces its keys, and any process that sees
// the seal opens the cluster. seal appends to the first position, because a compare-and-swap might never succeed while
// the importer is writing.
func (im *Import) seal(ctx context.Context) error {
	err := withRetries(ctx, func(ctx context.Context) error {
		mark := client.AppendOp(firstKey, []byte(sealMark))
		_, err := im.options.Client.Txn().If(client.Exists(firstKey)).Then(mark).Commit(ctx)
		return err
	})
	if err != nil {
		return err
	}
	switch state, err := im.state(ctx); {
	case err != nil || state == backup.ImportComplete:
		return err
	case state == backup.ImportAbandoned:
		return backup.ErrAbandoned
	}
	return errNoCopy
}

// state returns the state of the import. A sealed import counts as complete, although it can still be abandoned.
func (im *Import) state(ctx context.Context) (backup.ImportState, error) {
	// Read the position first, because it is deleted only after the groups are marked as complete.
	p, err := im.positions.read(ctx, 0)
	switch {
	case err != nil:
		return backup.ImportUndecided, err
	case p.sealed:
		return backup.ImportComplete, nil
	}
	return im.target.ImportState(ctx)
}
