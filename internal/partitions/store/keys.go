package store

import (
	"fmt"
	"regexp"

	"github.com/flotilla-kv/flotilla/client"
)

// Set is the name of a set. Its methods return the keys that the package documentation lists.
type Set string

// validSetName excludes braces and slashes, so that no two sets share a key.
var validSetName = regexp.MustCompile(`^[A-Za-z0-9._:-]{1,128}$`)

// Check returns an error that matches client.ErrInvalid if no set can have this name.
func (s Set) Check() error {
	if !validSetName.MatchString(string(s)) {
		return fmt.Errorf("%w: the name of a set must have 1 to 128 letters, digits or characters of ._:-", client.ErrInvalid)
	}
	return nil
}

// TablePrefix is what all workers and callers mirror.
func (s Set) TablePrefix() string { return fmt.Sprintf("%s/{%[1]s}/table/", s) }

// StatePrefix is what the planner needs beside the table.
func (s Set) StatePrefix() string { return fmt.Sprintf("%s/{%[1]s}/state/", s) }

// HeadKey holds the head of the table.
func (s Set) HeadKey() string { return s.TablePrefix() + "head" }

// WishesKey holds the operators' wishes.
func (s Set) WishesKey() string { return s.TablePrefix() + "wishes" }

// ReportKey holds a worker's report.
func (s Set) ReportKey(name string) string { return s.StatePrefix() + "worker/" + name }

// LeaseName is the name of a worker's lock.
func (s Set) LeaseName(name string) string { return fmt.Sprintf("%s/{%[1]s}/lease/%s", s, name) }

// FenceKey is rewritten by each holder of a partition.
func (s Set) FenceKey(id int) string { return fmt.Sprintf("%s/{%[1]s/%d}/fence", s, id) }

// DataPrefix is for the application's keys of a partition.
func (s Set) DataPrefix(id int) string { return fmt.Sprintf("%s/{%[1]s/%d}/data/", s, id) }

func (s Set) entryKey(name string) string { return s.TablePrefix() + "worker/" + name }

// historyKey sorts before the reports, so a scan reads them later.
func (s Set) historyKey() string { return s.StatePrefix() + "failures" }
