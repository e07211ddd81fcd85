package main

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
)

// usageError marks an error in the command line, which makes the process exit with status 2.
type usageError struct{ error }

// newUsageError marks err as an error in the command line.
func newUsageError(err error) error { return usageError{err} }

func usagef(format string, args ...any) error {
	return newUsageError(fmt.Errorf(format, args...))
}

// checkArgs compares the number of arguments with the command's usage line. In that line, [BRACKETS] mark an
// optional argument, and ... marks a repeatable one.
func checkArgs(c *cobra.Command, args []string) error {
	names := strings.Fields(c.Use)[1:]
	required, repeated := 0, false
	for _, name := range names {
		if !strings.HasPrefix(name, "[") {
			required++
		}
		repeated = repeated || strings.Contains(name, "...")
	}
	usage := "usage: " + c.CommandPath() + strings.TrimPrefix(c.Use, c.Name())
	switch {
	case len(args) < required:
		return usagef("missing %s; %s", joinWords(names[len(args):required], "and"), usage)
	case len(args) > 0 && len(names) == 0 && c.HasSubCommands():
		return withArgumentAdvice(c, needSubcommand(c, args))
	case len(args) > len(names) && !repeated:
		return withArgumentAdvice(c, usagef("unexpected argument %q; %s", args[len(names)], usage))
	}
	return nil
}

// newParentCommand makes a command that only groups others.
func newParentCommand(name, short, long string, commands ...*cobra.Command) *cobra.Command {
	parent := &cobra.Command{Use: name, Short: short, Long: long, Args: cobra.ArbitraryArgs, RunE: needSubcommand}
	parent.AddCommand(commands...)
	return parent
}

// needSubcommand refuses to run a command that only groups others.
func needSubcommand(c *cobra.Command, args []string) error {
	var names []string
	for _, sub := range c.Commands() {
		names = append(names, sub.Name())
	}
	if len(args) > 0 {
		return usagef("unknown command %q: want %s %s", args[0], c.CommandPath(), joinWords(names, "or"))
	}
	return usagef("missing subcommand: want %s %s", c.CommandPath(), joinWords(names, "or"))
}

// joinWords joins words with commas, and puts the conjunction before the last one.
func joinWords(words []string, conjunction string) string {
	if len(words) < 2 {
		return strings.Join(words, "")
	}
	n := len(words) - 1
	return strings.Join(words[:n], ", ") + " " + conjunction + " " + words[n]
}

// negativeNumberError matches the error for a negative number that was parsed as a flag.
var negativeNumberError = regexp.MustCompile(`^unknown shorthand flag: '\d' in (-.*)`)

// flagError rewords an error of the flag parser.
func flagError(c *cobra.Command, err error) error {
	var invalid *pflag.InvalidValueError
	var missing *pflag.ValueRequiredError
	switch {
	case errors.As(err, &invalid) && invalid.GetFlag().Value.Type() == "duration" && daysOrWeeks.MatchString(invalid.GetValue()):
		return usagef("--%s %q: want hours, such as 48h for two days", invalid.GetFlag().Name, invalid.GetValue())
	case errors.As(err, &invalid):
		return usagef("--%s %q: want %s", invalid.GetFlag().Name, invalid.GetValue(), wantedValue(invalid.GetFlag().Value.Type()))
	case errors.As(err, &missing):
		return usagef("--%s needs a value", missing.GetFlag().Name)
	}
	if name, isUnknown := strings.CutPrefix(err.Error(), "unknown flag: --"); isUnknown {
		if meant := guessFlags(c, name); len(meant) > 0 {
			return usagef("%v: did you mean %s?", err, joinWords(meant, "or"))
		}
	}
	if match := negativeNumberError.FindStringSubmatch(err.Error()); match != nil {
		return usagef("%s was read as a flag: write -- before a negative number, such as -- %[1]s", match[1])
	}
	return newUsageError(err)
}

// daysOrWeeks matches durations in units that flags do not take.
var daysOrWeeks = regexp.MustCompile(`^[0-9.]+[dw]`)

// wantedValue describes the valid values of a flag type.
func wantedValue(flagType string) string {
	switch flagType {
	case "duration":
		return "a duration such as 500ms, 30s or 5m"
	case "uint8":
		return "a number from 0 to 255"
	case "uint16":
		return "a number from 0 to 65535"
	case "uint32", "uint64":
		return "a number, 0 or higher"
	case "int", "int64":
		return "a whole number"
	case "revisions":
		return fmt.Sprintf("a number from 1 to %d", int64(store.IncrementMax))
	case "size":
		return "a size such as 2GiB, and at least " + bytesize.ExactText(admit.BytesMin)
	case "bool":
		return "true or false"
	}
	return "a " + flagType
}

// Cobra's own errors about a command line have no type, so these expressions match their texts.
var (
	unknownCommand = regexp.MustCompile(`^(unknown command "[^"]*") for .*?(?:Did you mean this\? (.*))?$`)
	missingFlags   = regexp.MustCompile(`^required flag\(s\) (.*) not set$`)
	exclusiveFlags = regexp.MustCompile(`^if any flags in the group .*; \[(.*)\] were all set$`)
)

// cobraUsage returns the text of err, and whether it is one of cobra's errors about the command line. It rewords
// those errors.
func cobraUsage(err error) (text string, isUsage bool) {
	text = admin.OneLine(err)
	if match := unknownCommand.FindStringSubmatch(text); match != nil {
		if match[2] == "" {
			return match[1], true
		}
		return match[1] + ": did you mean " + joinWords(strings.Fields(match[2]), "or") + "?", true
	}
	if match := missingFlags.FindStringSubmatch(text); match != nil {
		return "missing " + joinWords(flagNames(strings.Split(strings.ReplaceAll(match[1], `"`, ""), ", ")), "and"), true
	}
	if match := exclusiveFlags.FindStringSubmatch(text); match != nil {
		return joinWords(flagNames(strings.Fields(match[1])), "and") + " cannot be used together", true
	}
	return text, false
}

func flagNames(names []string) []string {
	for i, name := range names {
		names[i] = "--" + name
	}
	return names
}

// takesDashes is the annotation of a command whose arguments may begin with a dash, such as the rule -@dangerous.
const takesDashes = "takes-dashes"

// flagsFirst rewrites the command line of a takesDashes command as "flags -- arguments". Only -h, -o and words that
// begin with two dashes count as flags. Other command lines are returned unchanged.
func flagsFirst(root *cobra.Command, line []string) []string {
	c, rest, err := root.Find(line)
	if err != nil || c.Annotations[takesDashes] == "" {
		return line
	}
	var flags, args []string
	for len(rest) > 0 {
		word := rest[0]
		rest = rest[1:]
		name, isLong := strings.CutPrefix(word, "--")
		switch f := c.Flag(name); {
		case word == "--":
			args = append(args, rest...)
			rest = nil
		case word == "-o", isLong && f != nil && f.NoOptDefVal == "":
			if len(rest) == 0 {
				return slices.Concat(strings.Fields(c.CommandPath())[1:], []string{word}) // The parser will report the missing value.
			}
			flags = append(flags, word, rest[0])
			rest = rest[1:]
		case isLong, word == "-h", word == "-ojson", word == "-otable", strings.HasPrefix(word, "-o="):
			flags = append(flags, word)
		default:
			args = append(args, word)
		}
	}
	return slices.Concat(strings.Fields(c.CommandPath())[1:], flags, []string{"--"}, args)
}
