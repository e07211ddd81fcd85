package cli

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
)

// UsageError marks an error in the command line, which makes the process exit with status 2.
type UsageError struct{ error }

// NewUsageError marks err as an error in the command line.
func NewUsageError(err error) error { return UsageError{err} }

func Usagef(format string, args ...any) error {
	return NewUsageError(fmt.Errorf(format, args...))
}

// CheckArgs compares the number of arguments with the command's usage line. In that line, [BRACKETS] mark an
// optional argument, and ... marks a repeatable one.
func CheckArgs(c *cobra.Command, args []string) error {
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
		return Usagef("missing %s; %s", JoinWords(names[len(args):required], "and"), usage)
	case len(args) > 0 && len(names) == 0 && c.HasSubCommands():
		return needSubcommand(c, args)
	case len(args) > len(names) && !repeated:
		return withArgumentAdvice(c, Usagef("unexpected argument %q; %s", args[len(names)], usage))
	}
	return nil
}

// NewParentCommand makes a command that only groups others.
func NewParentCommand(name, short, long string, commands ...*cobra.Command) *cobra.Command {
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
	if len(args) == 0 {
		return Usagef("missing subcommand: want %s %s", c.CommandPath(), JoinWords(names, "or"))
	}
	c.SuggestionsMinimumDistance = 1
	if meant := c.SuggestionsFor(args[0]); len(meant) > 0 {
		return Usagef("unknown command %q: did you mean %s %s?", args[0], c.CommandPath(), JoinWords(slices.Compact(meant), "or"))
	}
	return withArgumentAdvice(c, Usagef("unknown command %q: want %s %s", args[0], c.CommandPath(), JoinWords(names, "or")))
}

// JoinWords joins words with commas, and puts the conjunction before the last one.
func JoinWords(words []string, conjunction string) string {
	if len(words) < 2 {
		return strings.Join(words, "")
	}
	n := len(words) - 1
	return strings.Join(words[:n], ", ") + " " + conjunction + " " + words[n]
}

// negativeNumberError matches the error for a negative number that was parsed as a flag.
var negativeNumberError = regexp.MustCompile(`^unknown shorthand flag: '\d' in (-.*)`)

// FlagError rewords an error of the flag parser.
func FlagError(c *cobra.Command, err error) error {
	var invalid *pflag.InvalidValueError
	var missing *pflag.ValueRequiredError
	switch {
	case errors.As(err, &invalid) && errors.Is(err, errEmptyFlag):
		return Usagef("--%s %v", invalid.GetFlag().Name, errEmptyFlag)
	case errors.As(err, &invalid) && invalid.GetFlag().Value.Type() == "duration" && daysOrWeeks.MatchString(invalid.GetValue()):
		return Usagef("--%s %q: want hours, such as 48h for two days", invalid.GetFlag().Name, invalid.GetValue())
	case errors.As(err, &invalid):
		return Usagef("--%s %q: want %s", invalid.GetFlag().Name, invalid.GetValue(), WantedValue(invalid.GetFlag().Value.Type()))
	case errors.As(err, &missing):
		return Usagef("--%s needs a value", missing.GetFlag().Name)
	}
	if name, isUnknown := strings.CutPrefix(err.Error(), "unknown flag: --"); isUnknown {
		if meant := suggestFlags(c, name); len(meant) > 0 {
			return Usagef("%v: did you mean %s?", err, JoinWords(meant, "or"))
		}
	}
	if match := negativeNumberError.FindStringSubmatch(err.Error()); match != nil {
		return Usagef("%s was read as a flag: write -- before a negative number, such as -- %[1]s", match[1])
	}
	return NewUsageError(err)
}

// daysOrWeeks matches durations in units that flags do not take.
var daysOrWeeks = regexp.MustCompile(`^[0-9.]+[dw]`)

// WantedValue describes the valid values of a flag type.
func WantedValue(flagType string) string {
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

// CobraUsage returns the text of err, and whether it is one of cobra's errors about the command line. It rewords
// those errors.
func CobraUsage(err error) (text string, isUsage bool) {
	text = admin.OneLine(err)
	if match := unknownCommand.FindStringSubmatch(text); match != nil {
		if match[2] == "" {
			return match[1], true
		}
		return match[1] + ": did you mean " + JoinWords(slices.Compact(strings.Fields(match[2])), "or") + "?", true
	}
	if match := missingFlags.FindStringSubmatch(text); match != nil {
		return "missing " + JoinWords(flagNames(strings.Split(strings.ReplaceAll(match[1], `"`, ""), ", ")), "and"), true
	}
	if match := exclusiveFlags.FindStringSubmatch(text); match != nil {
		return JoinWords(flagNames(strings.Fields(match[1])), "and") + " cannot be used together", true
	}
	return text, false
}

func flagNames(names []string) []string {
	for i, name := range names {
		names[i] = "--" + name
	}
	return names
}

// TakesDashes is the annotation of a command whose arguments may begin with a dash, such as the rule -@dangerous.
const TakesDashes = "takes-dashes"

// FlagsFirst rewrites the command line of a TakesDashes command as "flags -- arguments". Only -h, -o and words that
// begin with two dashes count as flags. Other command lines are returned unchanged.
func FlagsFirst(root *cobra.Command, line []string) []string {
	c, rest, err := root.Find(line)
	if err != nil || c.Annotations[TakesDashes] == "" {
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

// UsageStatusEnv is the environment variable that replaces the exit status 2 of a usage error with one from 3 to 255.
// Go also exits with 2 after a panic or a fatal error. A service manager needs to tell the two apart, so that it
// restarts a crashed node but not a misconfigured one.
const UsageStatusEnv = "FLOTILLA_USAGE_STATUS"

// UsageStatus returns the status that UsageStatusEnv names, or 0 if it names no valid one.
func UsageStatus() int {
	status, err := strconv.ParseUint(os.Getenv(UsageStatusEnv), 10, 8)
	if err != nil || status < 3 {
		return 0
	}
	return int(status)
}

// ErrSilent makes the command exit with status 1 and print nothing more.
var ErrSilent = errors.New("failed")

// CheckNotNegative returns a usage error if a flag's duration is negative.
func CheckNotNegative(flag string, d time.Duration) error {
	if d < 0 {
		return Usagef("%s %s: want 0 or more", flag, d)
	}
	return nil
}

func ParseNumber(argName, text string) (uint64, error) {
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, Usagef("%s %q: want a number", argName, text)
	}
	return n, nil
}
