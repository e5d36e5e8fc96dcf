"""The command lines of the fault campaigns. `tools/soak CAMPAIGN` runs one."""
