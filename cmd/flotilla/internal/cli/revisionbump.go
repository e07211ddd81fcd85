package cli

import (
	"fmt"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
)

// RevisionBump is the value of --bump-revision.
type RevisionBump int64

// Set implements pflag.Value.
func (b *RevisionBump) Set(text string) error {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n < 1 || n > store.IncrementMax {
		return fmt.Errorf("want a number from 1 to %d", int64(store.IncrementMax))
	}
	*b = RevisionBump(n)
	return nil
}

// String implements pflag.Value.
func (b *RevisionBump) String() string { return strconv.FormatInt(int64(*b), 10) }

// Type implements pflag.Value.
func (*RevisionBump) Type() string { return "revisions" }
