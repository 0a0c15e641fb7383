
-- True if a boolean sample is. HAProxy passes it to Lua as a number until 3.1.0.
local function is_true(sample) return sample == true or sample == 1 end

