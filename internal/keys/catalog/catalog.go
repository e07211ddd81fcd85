// Package catalog describes commands as COMMAND of Redis 7.0 does: their categories, and which arguments are keys. It has all
// commands of Redis, also those that Flotilla does not run, because the rules of users may name them.
package catalog

import (
	_ "embed"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/redis/commands"
)

// described is what the table of package commands does not say. A line begins with the name of a command. Then come
//
//   - "row" and what that table would have, for commands that are not there
//   - "tips" and the tips
//   - or a key specification: flags, begin_search, find_keys and notes
//
// The subcommands of "flotilla" cannot be called. They stand for the calls of operators in the rules of users.
//
//go:embed commands.tsv
var described string

// Entry is a command or subcommand. It must not be changed.
type Entry struct {
	*commands.Command
	ID    int // its place in All
	Subs  []*Entry
	Tips  []string
	Specs []Spec

	// InDatabase says that the command works on the keys of the selected database.
	InDatabase bool
	special    special
}

var all, byName = read()

// All returns all commands and subcommands.
func All() []*Entry { return all }

// Named returns the command with a name in lower case, such as "get" or "client|list". It returns nil if there is none.
func Named(name string) *Entry { return byName[name] }

// Find returns the command or subcommand that arguments call, nil if there is none.
func Find(args [][]byte) *Entry {
	var space [48]byte
	name := appendLower(space[:0], args[0])
	e := byName[string(name)]
	switch {
	case e == nil || slices.Contains(name, '|'):
		return nil
	case len(e.Subs) == 0 || len(args) < 2:
		return e
	}
	return byName[string(appendLower(append(name, '|'), args[1]))]
}

// appendLower appends a word in lower case. It cuts one that is longer than any name.
func appendLower(to, word []byte) []byte {
	for _, c := range word[:min(len(word), 32)] {
		if 'A' <= c && c <= 'Z' {
			c += 'a' - 'A'
		}
		to = append(to, c)
	}
	return to
}

// In reports whether the command belongs to a category, which is given without its @.
func (e *Entry) In(category string) bool {
	return slices.Contains(strings.Fields(e.Categories), "@"+category)
}

// Takes reports whether the command may have n arguments, including its name.
func (e *Entry) Takes(n int) bool { return n == e.Arity || e.Arity < 0 && n >= -e.Arity }

func read() (all []*Entry, byName map[string]*Entry) {
	byName = make(map[string]*Entry)
	entry := func(name string) *Entry {
		if byName[name] == nil {
			byName[name] = &Entry{ID: len(all), special: specialKeys(name)}
			all = append(all, byName[name])
		}
		return byName[name]
	}
	for _, c := range commands.All() {
		for _, c := range append([]*commands.Command{c}, c.Subs...) {
			entry(c.Name).Command = c
		}
	}
	for line := range strings.Lines(described) {
		fields := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		switch e := entry(fields[0]); fields[1] {
		case "row":
			e.Command = readRow(fields[0], fields[2:])
		case "tips":
			e.Tips = strings.Fields(fields[2])
		default:
			e.Specs = append(e.Specs, readSpec(fields[1:]))
		}
	}
	for _, e := range all {
		if container, _, isSub := strings.Cut(e.Name, "|"); isSub {
			byName[container].Subs = append(byName[container].Subs, e)
		}
		e.InDatabase = e.Group != "scripting" && (e.In("keyspace") || e.In("read") || e.In("write")) || slices.ContainsFunc(e.Specs, func(s Spec) bool { return !s.notKey })
	}
	return all, byName
}

func readRow(name string, fields []string) *commands.Command {
	c := &commands.Command{Name: name, Flags: fields[1], Categories: fields[3], Group: fields[4], Since: fields[5]}
	c.Arity, _ = strconv.Atoi(fields[0])
	fmt.Sscan(fields[2], &c.Keys[0], &c.Keys[1], &c.Keys[2])
	return c
}
