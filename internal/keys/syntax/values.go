package syntax

// ValueOptions are the options of SET, MSETEX and GETEX. Their arguments are given by index.
type ValueOptions struct {
	Absent, Present bool // NX, XX
	Compare         int  // the argument of IFEQ or IFNE; 0 if there is none
	Differs         bool // IFNE
	Get             bool
	KeepExpiry      bool
	Persist         bool
	Timing          Timing
	Time            int // the argument with the expiry; 0 if there is none
}

// OptionsOf says which command's options are parsed.
type OptionsOf uint8

// The commands with ValueOptions.
const (
	OfGetEx OptionsOf = iota
	OfSet
	OfMSetEx
)

// ParseValueOptions parses the arguments from an index on. An option may be repeated: the last one counts.
func ParseValueOptions(args [][]byte, from int, of OptionsOf) (o ValueOptions, fault string) {
	writes := of != OfGetEx
	for i := from; i < len(args); i++ {
		a, isLast := args[i], i+1 == len(args)
		timing, timed := TimingOf(a)
		differs := IsWord(a, "ifne")
		switch {
		case timed && !isLast && o.takesTime(timing):
			i++
			o.Timing, o.Time = timing, i
		case writes && IsWord(a, "nx") && !o.Present && o.Compare == 0:
			o.Absent = true
		case writes && IsWord(a, "xx") && !o.Absent && o.Compare == 0:
			o.Present = true
		case of == OfSet && (differs || IsWord(a, "ifeq")) && !isLast && o.takesCompare(differs):
			i++
			o.Compare, o.Differs = i, differs
		case of == OfSet && IsWord(a, "get"):
			o.Get = true
		case writes && IsWord(a, "keepttl") && o.Time == 0:
			o.KeepExpiry = true
		case !writes && IsWord(a, "persist") && o.Time == 0:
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

func (o *ValueOptions) takesCompare(differs bool) bool {
	return !o.Absent && !o.Present && (o.Compare == 0 || o.Differs == differs)
}
