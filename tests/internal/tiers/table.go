package tiers

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Kind is the first word of a row's command.
type Kind string

const (
	// Take runs the selected tests that no earlier row has taken.
	Take Kind = "test"
	// Measure is like Take. At full size, the tests run the optimized binary.
	Measure Kind = "measure"
	// Repeat runs all selected tests, and leaves them to other rows too.
	Repeat Kind = "retest"
	// Shell runs a command of the shell.
	Shell Kind = "shell"
)

// none stands for an empty column.
const none = "-"

// Run is a row of the table.
type Run struct {
	Name string
	// Tier is "test", "gate", the number of a part of make ci, or "-" if the row has only a full size.
	Tier string
	// Minutes is how long the small size takes on two cores.
	Minutes int
	Kind    Kind
	// Args holds the words of the command, without its kind and its packages.
	Args []string
	// Small and Full hold the words that each size adds to Args.
	Small, Full []string
	What        string

	// Tags lists the build tags in Args.
	Tags []string
	// packages lists patterns such as ./raft/..., which are relative to the repository's root.
	packages []string
	// run and skip are the patterns of -run and -skip in Args, or nil.
	run, skip *regexp.Regexp
	// split is the number of processes that share the tests of each package, or 0 for one process.
	split int
}

// IsPartOfCI reports whether make ci runs the row.
func (r Run) IsPartOfCI() bool {
	part, err := strconv.Atoi(r.Tier)
	return err == nil && part > 0
}

// isPartOfGate reports whether .ci/run runs the row.
func (r Run) isPartOfGate() bool { return r.Tier == "test" || r.Tier == "gate" }

// IsRace reports whether the row uses the race detector.
func (r Run) IsRace() bool { return slices.Contains(r.Args, "-race") }

// IsNamed reports whether the row has this name, or belongs to a group of this name, as scale/keys does to scale.
func (r Run) IsNamed(name string) bool { return r.Name == name || strings.HasPrefix(r.Name, name+"/") }

func parseTable(text string) (runs []Run, err error) {
	for i, line := range strings.Split(text, "\n") {
		if line == "" || line[0] == '#' {
			continue
		}
		r, err := parseRow(line)
		if err != nil {
			return nil, fmt.Errorf("%s:%d: %w", tablePath, i+1, err)
		}
		if slices.ContainsFunc(runs, func(earlier Run) bool { return earlier.Name == r.Name }) {
			return nil, fmt.Errorf("%s:%d: an earlier row is also named %s", tablePath, i+1, r.Name)
		}
		runs = append(runs, r)
	}
	return runs, nil
}

func parseRow(line string) (r Run, err error) {
	columns := strings.Split(line, "\t")
	if len(columns) != 7 {
		return r, fmt.Errorf("got %d columns, want 7 with one tab between them", len(columns))
	}
	r = Run{Name: columns[0], Tier: columns[1], Small: words(columns[4]), Full: words(columns[5]), What: columns[6]}
	if !r.IsPartOfCI() && !slices.Contains([]string{"test", "gate", none}, r.Tier) {
		return r, fmt.Errorf("the tier is %q, want test, gate, a number or %s", r.Tier, none)
	}
	if r.Tier != none {
		if r.Minutes, err = strconv.Atoi(columns[2]); err != nil || r.Minutes < 1 {
			return r, fmt.Errorf("the minutes are %q, want a positive number", columns[2])
		}
	}
	kind, command, _ := strings.Cut(columns[3], " ")
	switch r.Kind = Kind(kind); r.Kind {
	case Shell:
		r.Args = words(command)
		return r, nil
	case Take, Measure, Repeat:
		err := r.parseSelection(words(command))
		return r, err
	}
	return r, fmt.Errorf("the command begins with %q, want test, measure, retest or shell", kind)
}

func words(column string) []string {
	if column == none {
		return nil
	}
	return strings.Fields(column)
}

// parseSelection reads which tests a command selects.
func (r *Run) parseSelection(command []string) (err error) {
	for _, word := range command {
		if strings.HasPrefix(word, "./") {
			r.packages = append(r.packages, word)
		} else {
			r.Args = append(r.Args, word)
		}
	}
	if len(r.packages) == 0 {
		return errors.New("the command names no package")
	}
	for _, flag := range []string{"-tags", "-run", "-skip", "-split"} {
		isJoined := slices.ContainsFunc(r.Args, func(word string) bool { return strings.HasPrefix(word, flag+"=") })
		if isJoined || hasFlag(r.Small, flag) {
			return fmt.Errorf("%s must stand in the command, with a space before its value", flag)
		}
	}
	if i := slices.Index(r.Args, "-split"); i >= 0 {
		if r.split, err = strconv.Atoi(flagValue(r.Args, "-split")); err != nil || r.split < 2 {
			return errors.New("-split needs a number of processes, at least 2")
		}
		r.Args = slices.Delete(r.Args, i, i+2)
	}
	if tags := flagValue(r.Args, "-tags"); tags != "" {
		r.Tags = strings.Split(tags, ",")
	}
	if r.run, err = testPattern(flagValue(r.Args, "-run")); err != nil {
		return err
	}
	r.skip, err = testPattern(flagValue(r.Args, "-skip"))
	return err
}

func hasFlag(args []string, flag string) bool {
	return slices.ContainsFunc(args, func(word string) bool { return word == flag || strings.HasPrefix(word, flag+"=") })
}

// flagValue returns the word behind a flag, or "".
func flagValue(args []string, flag string) string {
	if i := slices.Index(args, flag); i >= 0 && i+1 < len(args) {
		return args[i+1]
	}
	return ""
}

func testPattern(text string) (*regexp.Regexp, error) {
	if text == "" {
		return nil, nil
	}
	if strings.Contains(text, "/") {
		return nil, fmt.Errorf("%s selects subtests, want whole tests", text)
	}
	return regexp.Compile(text)
}
