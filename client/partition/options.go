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
)

// Options describe a worker and its set. Set and Partitions are required.
type Options struct {
	// Set is the name of the set: up to 128 letters, digits or characters of "._:-". All its keys begin with Set + "/".
	Set string
	// Partitions is the number of partitions, from 1 to 16,384. Choose several times the most workers that you expect.
	// The first worker fixes it for good, because it decides where the data of a key is. Join refuses another number.
	Partitions int
	// Address is where callers reach this worker, as host:port for Directory.Dial. It may be empty if nobody calls it.
	Address string
	// Name identifies the worker in its set. A worker that restarts with the same name before its TTL is over gets its
	// partitions back. Default: Address, or a random name if that is empty.
	Name string
	// TTL is how long the partitions of a dead worker have no owner. It is also how long a hand-over waits for the work on
	// a partition. The default is 10 s, and the minimum 100 ms. The advice at client.LockTTL applies.
	TTL time.Duration
	// Logger gets warnings, for example if the worker has lost its lease or cannot open a partition. Default: slog.Default.
	Logger *slog.Logger
}

const (
	// partitionsMax keeps the entry of a lone worker below 100 KB.
	partitionsMax = 16_384
	// nameBytesMax limits names and addresses, of which every caller has a copy.
	nameBytesMax = 256
	ttlDefault   = 10 * time.Second
	ttlMin       = 100 * time.Millisecond
)

func (o Options) withDefaults() Options {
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
	case o.Partitions < 1 || o.Partitions > partitionsMax:
		return fmt.Errorf("%w: Partitions is %d, want 1 to %d", client.ErrInvalid, o.Partitions, partitionsMax)
	case o.TTL < ttlMin:
		return fmt.Errorf("%w: the TTL is %v, the minimum is %v", client.ErrInvalid, o.TTL, ttlMin)
	case max(len(o.Name), len(o.Address)) > nameBytesMax || !utf8.ValidString(o.Name) || !utf8.ValidString(o.Address):
		return fmt.Errorf("%w: Name and Address must be UTF-8 of at most %d bytes", client.ErrInvalid, nameBytesMax)
	case isWildcard, isOnlyPort:
		return fmt.Errorf("%w: callers cannot reach the address %q: give this machine's name or IP address", client.ErrInvalid, o.Address)
	}
	return nil
}

// checkView returns an error if the worker cannot use a table.
func (o Options) checkView(v *view) error {
	if n := v.table.partitions; n != 0 && n != o.Partitions {
		return fmt.Errorf("%w: Partitions is %d, but the set was created with %d, and that cannot change", client.ErrInvalid, o.Partitions, n)
	}
	return v.err
}
