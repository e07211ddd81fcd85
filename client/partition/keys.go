package partition

import (
	"fmt"
	"regexp"

	"github.com/cespare/xxhash/v2"

	"github.com/flotilla-kv/flotilla/client"
)

// setName is the name of a set. Its methods return the keys that the package documentation lists.
type setName string

// validSetName excludes braces and slashes, so that no two sets share a key.
var validSetName = regexp.MustCompile(`^[A-Za-z0-9._:-]{1,128}$`)

func (s setName) check() error {
	if !validSetName.MatchString(string(s)) {
		return fmt.Errorf("%w: the name of a set must have 1 to 128 letters, digits or characters of ._:-", client.ErrInvalid)
	}
	return nil
}

func (s setName) tablePrefix() string          { return fmt.Sprintf("%s/{%[1]s}/table/", s) }
func (s setName) headKey() string              { return s.tablePrefix() + "head" }
func (s setName) workerKey(name string) string { return s.tablePrefix() + "worker/" + name }
func (s setName) leaseName(name string) string { return fmt.Sprintf("%s/{%[1]s}/lease/%s", s, name) }
func (s setName) fenceKey(id int) string       { return fmt.Sprintf("%s/{%[1]s/%d}/fence", s, id) }
func (s setName) dataPrefix(id int) string     { return fmt.Sprintf("%s/{%[1]s/%d}/data/", s, id) }

// partitionOf returns the partition of a key. partitions must be positive.
func partitionOf(key string, partitions int) int {
	return int(xxhash.Sum64String(key) % uint64(partitions))
}
