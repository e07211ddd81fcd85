package syntax

// ValueOptions holds the options of SET, MSETEX and GETEX.
type ValueOptions struct {
	// Absent is set by NX, and IfPresent by XX.
	Absent, Present bool
	// Compare is the index of the argument of IFEQ or IFNE, or 0 if there is none.
	Compare int
	// Differs is true for IFNE, and false for IFEQ.
	Differs    bool
	Get        bool
	KeepExpiry bool
	Persist    bool
	Timing     Timing
	// Time is the index of the expiry argument, or 0 if there is none.
	Time int
}

// OptionsOf says which command's options are parsed.
type OptionsOf uint8

// The commands with ValueOptions.
const (
	OfGetEx OptionsOf = iota
	OfSet
	OfMSetEx
)

// ParseValueOptions parses args[start:]. If an option is repeated, the last one wins.
func ParseValueOptions(args [][]byte, start int, command OptionsOf) (o ValueOptions, errorReply string) {
	setsValue := command != OfGetEx
	for i := start; i < len(args); i++ {
		a := args[i]
		isLast := i+1 == len(args)
		timing, isTiming := TimingOf(a)
		isIfNE := IsWord(a, "ifne")
		switch {
		case isTiming && !isLast && o.takesTime(timing):
			i++
			o.Timing = timing
			o.Time = i
		case setsValue && IsWord(a, "nx") && !o.Present && o.Compare == 0:
			o.Absent = true
		case setsValue && IsWord(a, "xx") && !o.Absent && o.Compare == 0:
			o.Present = true
		case command == OfSet && (isIfNE || IsWord(a, "ifeq")) && !isLast && o.takesCompare(isIfNE):
			i++
			o.Compare = i
			o.Differs = isIfNE
		case command == OfSet && IsWord(a, "get"):
			o.Get = true
		case setsValue && IsWord(a, "keepttl") && o.Time == 0:
			o.KeepExpiry = true
		case !setsValue && IsWord(a, "persist") && o.Time == 0:
			o.Persist = true
		default:
			return o, ErrSyntax
		}
	}
	return o, ""
}

func (o *ValueOptions) takesTime(t Timing) bool {
	return !o.KeepExpiry && !o.Persist && (o.Time == 0 || o.Timing == t)
}

func (o *ValueOptions) takesCompare(isIfNE bool) bool {
	return !o.Absent && !o.Present && (o.Compare == 0 || o.Differs == isIfNE)
}
