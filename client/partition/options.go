package partition

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
	"github.com/flotilla-kv/flotilla/internal/partitions/store"
)

// Options describe a worker and its set. Set and Partitions are required.
type Options struct {
	// Set is the name of the set: up to 128 letters, digits or characters of "._:-". All its keys begin with Set + "/".
	Set string
	// Partitions is the number of partitions, from 1 to 16,384. Choose several times the most workers that you expect.
	// The first worker fixes it for good, because it decides where the data of a key is. Join refuses another number.
	Partitions int
	// Address is where callers reach this worker, as host:port for Directory.Dial. It may be empty if nobody calls it.
	// An IPv6 address needs brackets. Brackets around any other host are removed, so "[" + ip + "]:8001" suits both.
	Address string
	// Name identifies the worker in its set. A worker that restarts with the same name before its TTL is over gets its
	// partitions back. Default: Address, or a random name if that is empty.
	Name string
	// TTL is how long the partitions of a dead worker have no owner. It is also how long a hand-over waits for the work on
	// a partition. The default is 10 s, and the minimum 100 ms. The advice at client.LockTTL applies.
	TTL time.Duration
	// Logger gets a line when partitions move, and warnings, for example if the worker has lost its lease or cannot open a
	// partition. Default: slog.Default.
	Logger *slog.Logger
	// Weight is the worker's capacity in relation to the others, up to 1,000,000. Shares are in proportion to it. Default: 1.
	Weight int
	// MaxPartitions limits the partitions that the worker owns. Those for which no worker has room stay without an owner.
	// 0 means unlimited.
	MaxPartitions int
	// OpenTimeout is how long the function open may take. Its context then ends, and the partition moves to another worker.
	// If it stays, each further attempt gets twice the time. The default is ten times the set's longest successful load, and
	// at least three TTLs. There is no default while no load has succeeded, or the worker is alone.
	OpenTimeout time.Duration
}

const (
	// nameBytesMax limits names and addresses, of which every caller has a copy.
	nameBytesMax = 256
	ttlDefault   = 10 * time.Second
	ttlMin       = 100 * time.Millisecond
	// openTimeoutMin catches a number that was meant as seconds. openTimeoutMax lets a timeout double without an overflow.
	openTimeoutMin = time.Millisecond
	openTimeoutMax = 30 * 24 * time.Hour
)

func (o Options) withDefaults() Options {
	if host, port, err := net.SplitHostPort(o.Address); err == nil {
		o.Address = net.JoinHostPort(host, port)
	}
	o.Name = cmp.Or(o.Name, o.Address, rand.Text())
	o.TTL = cmp.Or(o.TTL, ttlDefault)
	o.Logger = cmp.Or(o.Logger, slog.Default()).With("set", o.Set, "worker", o.Name)
	return o
}

func (o Options) check() error {
	host, _, err := net.SplitHostPort(o.Address)
	isWildcard := err == nil && (host == "" || net.ParseIP(host).IsUnspecified())
	isOnlyPort := o.Address != "" && strings.Trim(o.Address, "0123456789") == ""
	switch {
	case o.Partitions < 1 || o.Partitions > store.PartitionsMax:
		return fmt.Errorf("%w: Partitions is %d, want 1 to %d", client.ErrInvalid, o.Partitions, store.PartitionsMax)
	case o.TTL < ttlMin:
		return fmt.Errorf("%w: the TTL is %v, the minimum is %v", client.ErrInvalid, o.TTL, ttlMin)
	case max(len(o.Name), len(o.Address)) > nameBytesMax || !utf8.ValidString(o.Name) || !utf8.ValidString(o.Address):
		return fmt.Errorf("%w: Name and Address must be UTF-8 of at most %d bytes", client.ErrInvalid, nameBytesMax)
	case o.Weight < 0 || o.Weight > plan.WeightMax:
		return fmt.Errorf("%w: Weight is %d, want 1 to %d", client.ErrInvalid, o.Weight, plan.WeightMax)
	case o.MaxPartitions < 0:
		return fmt.Errorf("%w: MaxPartitions is %d, want a positive number, or 0 for no limit", client.ErrInvalid, o.MaxPartitions)
	case o.OpenTimeout != 0 && o.OpenTimeout < openTimeoutMin:
		return fmt.Errorf("%w: OpenTimeout is %v, the minimum is %v", client.ErrInvalid, o.OpenTimeout, openTimeoutMin)
	case isWildcard, isOnlyPort:
		return fmt.Errorf("%w: callers cannot reach the address %q: give this machine's name or IP address", client.ErrInvalid, o.Address)
	}
	return nil
}

var errOtherCount = fmt.Errorf("%w: the number of partitions cannot change", client.ErrInvalid)

// checkPartitions returns an error if a table has another number of partitions.
func (o Options) checkPartitions(v *view) error {
	if n := v.Table.Partitions; n != 0 && n != o.Partitions {
		return fmt.Errorf("%w: Partitions is %d, but the set was created with %d", errOtherCount, o.Partitions, n)
	}
	return nil
}
