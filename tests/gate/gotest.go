package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// test runs go test in a module, prints its output, and returns its skips and times.
func (g *gate) test(ctx context.Context, moduleDir string, env, args []string) (r report, err error) {
	cmd := g.child(ctx, env, append([]string{"go", "test", "-C", moduleDir, "-json"}, args...)...)
	cmd.Stdout = nil
	events, err := cmd.StdoutPipe()
	if err != nil {
		return r, err
	}
	if err := cmd.Start(); err != nil {
		return r, err
	}
	r = report{out: g.stdout, verbose: slices.Contains(args, "-v"), running: make(map[string]*pkg)}
	readErr := r.read(events)
	if err := errors.Join(cmd.Wait(), readErr); err != nil {
		return r, fmt.Errorf("go test: %w", err)
	}
	return r, r.checkRun(runPattern(args))
}

// runPattern returns the value of the last -run, or "".
func runPattern(args []string) (pattern string) {
	for i, arg := range args {
		if value, ok := strings.CutPrefix(arg, "-run="); ok {
			pattern = value
		} else if arg == "-run" && i+1 < len(args) {
			pattern = args[i+1]
		}
	}
	return pattern
}

// event is a line from go test -json.
type event struct {
	Action, Package, Test, Output string
	// Elapsed is in seconds.
	Elapsed float64
}

// report turns events back into the output of go test.
type report struct {
	out io.Writer
	// verbose prints all output immediately.
	verbose bool
	running map[string]*pkg

	failed bool
	// tests lists all tests that were started.
	tests []string
	// unmatchedPackages lists the packages that have tests, none of which was selected.
	unmatchedPackages []string
	skips             []skip
	timings           []timing
}

// pkg buffers the output of a package until it is clear whether to print it.
type pkg struct {
	// packageOutput holds the output from outside any test, and what passing tests wrote directly to stdout or stderr.
	packageOutput []string
	// tests holds the output of each running test.
	tests map[string][]string
}

func (r *report) read(events io.Reader) error {
	lines := bufio.NewReader(events)
	for {
		line, err := lines.ReadBytes('\n')
		var e event
		if json.Unmarshal(line, &e) == nil && e.Action != "" {
			r.handle(e)
		} else {
			fmt.Fprintf(r.out, "%s", line)
		}
		if err == nil {
			continue
		}
		// A package that is still running at this point was cut off when go test was killed.
		for _, name := range slices.Sorted(maps.Keys(r.running)) {
			r.endPackage(event{Action: "fail", Package: name})
		}
		if err == io.EOF {
			return nil
		}
		return err
	}
}

func (r *report) handle(e event) {
	if e.Package == "" { // compiler output
		fmt.Fprint(r.out, e.Output)
		r.failed = r.failed || e.Action == "build-fail"
		return
	}
	p := r.running[e.Package]
	if p == nil {
		p = &pkg{tests: make(map[string][]string)}
		r.running[e.Package] = p
	}
	switch e.Action {
	case "run":
		r.tests = append(r.tests, e.Test)
	case "output":
		if r.verbose {
			fmt.Fprint(r.out, e.Output)
		}
		if e.Test == "" {
			p.packageOutput = append(p.packageOutput, e.Output)
		} else {
			p.tests[e.Test] = append(p.tests[e.Test], e.Output)
		}
	case "pass", "skip", "fail":
		r.timings = append(r.timings, timing{pkg: shortName(e.Package), test: e.Test, seconds: e.Elapsed})
		if e.Test == "" {
			r.endPackage(e)
		} else {
			r.endTest(p, e)
		}
	}
}

// progressLine matches the lines by which go test -v says which test is running.
var progressLine = regexp.MustCompile(`^=== (RUN|PAUSE|CONT|NAME) `)

// takeOutput removes a test's output, and returns its result line, such as "--- FAIL: TestA (0.01s)", and
// its other lines.
func (p *pkg) takeOutput(test string) (result string, lines []string) {
	for line := range strings.Lines(strings.Join(p.tests[test], "")) { // a long line spans several events
		switch {
		case progressLine.MatchString(line):
		case result == "" && strings.HasPrefix(strings.TrimSpace(line), "--- ") && strings.Contains(line, ": "+test+" ("):
			result = line
		default:
			lines = append(lines, line)
		}
	}
	delete(p.tests, test)
	return result, lines
}

func (r *report) endTest(p *pkg, e event) {
	result, lines := p.takeOutput(e.Test)
	if e.Action == "fail" {
		r.failed = true
		r.print(append([]string{result}, lines...)...)
		return
	}
	messages, directOutput := splitOutput(lines)
	p.packageOutput = append(p.packageOutput, directOutput...) // this may concern another test, as a data race report can
	if e.Action == "skip" && len(messages) == 0 {
		messages = []string{""}
	}
	for i, message := range messages {
		reason, isPartialSkip := strings.CutPrefix(message, "SKIPPED")
		isReasonOfSkip := e.Action == "skip" && i == len(messages)-1
		if isPartialSkip || isReasonOfSkip {
			reason = cmp.Or(strings.TrimLeft(reason, ": "), "the test gives no reason")
			r.skips = append(r.skips, skip{Package: shortName(e.Package), Test: e.Test, Why: reason})
		}
	}
}

func (r *report) endPackage(e event) {
	p := r.running[e.Package]
	delete(r.running, e.Package)
	if e.Action != "fail" {
		if n := len(p.packageOutput); n > 0 {
			r.print(p.packageOutput[n-1]) // "ok", or "?" if it has no tests
			if strings.Contains(p.packageOutput[n-1], "[no tests to run]") {
				r.unmatchedPackages = append(r.unmatchedPackages, shortName(e.Package))
			}
		}
		return
	}
	r.failed = true
	// These tests were cut off by a crash or a timeout.
	for _, test := range slices.Sorted(maps.Keys(p.tests)) {
		if result, lines := p.takeOutput(test); result != "" || len(lines) > 0 {
			r.print("=== NAME  "+test+"\n", result)
			r.print(lines...)
		}
	}
	r.print(p.packageOutput...)
}

// print prints output that was held back. In verbose mode it does nothing, because the output is already printed.
func (r *report) print(lines ...string) {
	if !r.verbose {
		fmt.Fprint(r.out, strings.Join(lines, ""))
	}
}

// nameList matches a pattern that is a list of names, such as ^(TestA|TestB)$.
var nameList = regexp.MustCompile(`^\^\(([\w|]+)\)\$$`)

// checkRun returns an error if the run must fail even though go test has succeeded.
func (r *report) checkRun(pattern string) error {
	switch {
	case r.failed:
		return errors.New("go test has reported a failure")
	case pattern != "" && len(r.unmatchedPackages) > 0:
		return fmt.Errorf("-run %s matches no test of %s", pattern, strings.Join(r.unmatchedPackages, ", "))
	case len(r.tests) == 0:
		return errors.New("no test has run")
	}
	if names := nameList.FindStringSubmatch(pattern); names != nil {
		for name := range strings.SplitSeq(names[1], "|") {
			if !slices.Contains(r.tests, name) {
				return fmt.Errorf("-run names %s, but there is no such test", name)
			}
		}
	}
	return nil
}

// messageStart matches the prefix that t.Log puts before a message. t.Log indents continuation lines by moreIndent.
var messageStart = regexp.MustCompile(`^ {4}\S+\.go:\d+: `)

const moreIndent = "        "

// splitOutput separates the messages of t.Log and t.Skip, each joined into one line, from the lines that
// were written directly to the standard streams.
func splitOutput(lines []string) (messages, directOutput []string) {
	for _, line := range lines {
		switch start := messageStart.FindString(line); {
		case start != "":
			messages = append(messages, strings.TrimSpace(line[len(start):]))
		case len(messages) > 0 && strings.HasPrefix(line, moreIndent):
			messages[len(messages)-1] += " " + strings.TrimSpace(line)
		default:
			directOutput = append(directOutput, line)
		}
	}
	return messages, directOutput
}

func shortName(importPath string) string {
	return strings.TrimPrefix(importPath, "github.com/flotilla-kv/flotilla/")
}
