
-- Converts a boolean sample to a Lua boolean. HAProxy up to 3.1.0 passes such a sample as a number.
local function is_true(sample) return sample == true or sample == 1 end

