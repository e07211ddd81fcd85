package runcmd

import (
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

// Some values are accepted, although they hardly mean what their author has intended. Refusing them would stop nodes
// and scripts that work today, so they get a warning.

// warnOfServerSettings logs the doubtful flags and environment variables of start and dev. It removes variables that the
// Go runtime has ignored, so it must be called before tuneRuntime.
func warnOfServerSettings(logger *slog.Logger, flags *pflag.FlagSet) {
	for _, warning := range serverWarnings(flags, runtime.NumCPU()) {
		logger.Warn(warning)
	}
}

func serverWarnings(flags *pflag.FlagSet, machineCores int) (warnings []string) {
	warn := func(format string, args ...any) { warnings = append(warnings, fmt.Sprintf(format, args...)) }
	if memory := flags.Lookup("memory").Value.(*memoryFlag); bytesize.Doubt(memory.text) != "" {
		warn("--memory %s %s, so the default applies: write a size such as 2GiB", memory.text, bytesize.Doubt(memory.text))
	}
	if flag := flags.Lookup("cores"); flag != nil {
		if doubt := doubtOfCores(flag.Value.String(), machineCores); doubt != "" {
			warn("--cores or FLOTILLA_CORES %s %s", flag.Value, doubt)
		}
	}
	for _, v := range []struct {
		name, want string
		isValid    func(text string) bool
	}{
		{"GOMAXPROCS", "a whole number above 0", func(text string) bool { return wholeNumber(text) > 0 }},
		{"GOGC", "a whole number, or off", func(text string) bool { return text == "off" || text == "0" || wholeNumber(text) != 0 }},
	} {
		if text := os.Getenv(v.name); text != "" && !v.isValid(text) {
			warn("%s=%q is ignored: want %s", v.name, text, v.want)
			_ = os.Unsetenv(v.name) // It fails only for an invalid name.
		}
	}
	// The runtime refuses to start with a limit that it cannot parse.
	if limit, err := strconv.ParseUint(os.Getenv("GOMEMLIMIT"), 10, 64); err == nil && limit < admit.BytesMin/4 {
		warn("GOMEMLIMIT=%d has no unit and means bytes, so the node collects garbage all the time: write a size such as 2GiB, or remove it", limit)
	}
	if text := os.Getenv(cli.UsageStatusEnv); text != "" && cli.UsageStatus() == 0 {
		warn("%s=%q is ignored: want a number from 3 to 255", cli.UsageStatusEnv, text)
	}
	return warnings
}

// wholeNumber parses a number like the Go runtime, and returns 0 if the text is none.
func wholeNumber(text string) int64 {
	n, err := strconv.ParseInt(text, 10, 32)
	if err != nil {
		return 0
	}
	return n
}

// A value of --cores below millicoresDoubted thousandths probably has an m too many. One of coresDoubted or more, and
// above the machine's cores, probably lacks it.
const (
	millicoresDoubted = 10
	coresDoubted      = 50
)

// doubtOfCores says why a value of --cores is probably a mistake, or returns "".
func doubtOfCores(text string, machineCores int) string {
	if text == "" {
		return ""
	}
	millicores, err := parseCores(text)
	switch cores := millicores / 1000; {
	case err != nil:
	case strings.HasSuffix(text, "m") && millicores < millicoresDoubted:
		return "means thousandths of a core, so this node gets almost no work: for cores, omit the m"
	case cores >= coresDoubted && cores > machineCores:
		return fmt.Sprintf("is more than the %d cores of this machine, and limits nothing: for thousandths of a core, append m", machineCores)
	}
	return ""
}
