package syntax

// ValueOptions holds the options of SET, MSETEX and GETEX.
type ValueOptions struct {
	// IfAbsent is set by NX, and IfPresent by XX.
	IfAbsent, IfPresent bool
	// CompareIndex is the index of the argument of IFEQ or IFNE, or 0 if there is none.
	CompareIndex int
	// IsIfNE is true for IFNE, and false for IFEQ.
	IsIfNE     bool
	Get        bool
	KeepExpiry bool
	Persist    bool
	Timing     Timing
	// ExpiryIndex is the index of the expiry argument, or 0 if there is none.
	ExpiryIndex int
}

// ValueCommand says which command's options are parsed.
type ValueCommand uint8

// The commands with ValueOptions.
const (
	CommandGetEx ValueCommand = iota
	CommandSet
	CommandMSetEx
)

// ParseValueOptions parses args[start:]. If an option is repeated, the last one wins. Options that exclude each other,
// such as NX and XX, are a syntax error.
func ParseValueOptions(args [][]byte, start int, command ValueCommand) (o ValueOptions, errorReply string) {
	setsValue := command != CommandGetEx
	for i := start; i < len(args); i++ {
		a := args[i]
		isLast := i+1 == len(args)
		timing, isTiming := TimingOfOption(a)
		isIfNE := IsWord(a, "ifne")
		switch {
		case isTiming && !isLast && o.takesTime(timing):
			i++
			o.Timing = timing
			o.ExpiryIndex = i
		case setsValue && IsWord(a, "nx") && !o.IfPresent && o.CompareIndex == 0:
			o.IfAbsent = true
		case setsValue && IsWord(a, "xx") && !o.IfAbsent && o.CompareIndex == 0:
			o.IfPresent = true
		case command == CommandSet && (isIfNE || IsWord(a, "ifeq")) && !isLast && o.takesCompare(isIfNE):
			i++
			o.CompareIndex = i
			o.IsIfNE = isIfNE
		case command == CommandSet && IsWord(a, "get"):
			o.Get = true
		case setsValue && IsWord(a, "keepttl") && o.ExpiryIndex == 0:
			o.KeepExpiry = true
		case !setsValue && IsWord(a, "persist") && o.ExpiryIndex == 0:
			o.Persist = true
		default:
			return o, ErrSyntax
		}
	}
	return o, ""
}

func (o *ValueOptions) takesTime(t Timing) bool {
	return !o.KeepExpiry && !o.Persist && (o.ExpiryIndex == 0 || o.Timing == t)
}

func (o *ValueOptions) takesCompare(isIfNE bool) bool {
	return !o.IfAbsent && !o.IfPresent && (o.CompareIndex == 0 || o.IsIfNE == isIfNE)
}
