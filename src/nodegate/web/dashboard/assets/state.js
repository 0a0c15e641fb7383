// The gateway's state and its age: a page that no longer receives data turns grey and shows for how long.
const STALE = 20;
export default {
  template: `<span><span role="status" :class="['state', 'status', stale || away ? 's-unknown' : 's-' + kind]">{{
    stale ? "No data for " + ageText : away ? "No connection" : text }}</span><span v-if="away && pressed" role="alert"
    class="message shown bad above">The gateway cannot be reached: nothing was done. The page reconnects
    automatically.</span></span>`,
  props: { text: String, kind: String, age: Number, number: Number },
  data: () => ({ arrived: performance.now(), now: performance.now(), wasConnected: false, away: false, pressed: false }),
  computed: {
    seconds() {
      return this.age + (this.now - this.arrived) / 1000;
    },
    stale() {
      return this.seconds > STALE;
    },
    ageText() {
      // Rounded, so that screen readers do not announce it every second.
      return this.seconds < 120 ? Math.floor(this.seconds / 10) * 10 + " s" : Math.floor(this.seconds / 60) + " min";
    },
  },
  watch: {
    number() {
      this.arrived = this.now = performance.now();
    },
    stale(is) {
      document.body.classList.toggle("stale", is);
    },
  },
  methods: {
    tick() {
      this.now = performance.now();
      const connected = Boolean(window.socket?.connected);
      this.wasConnected ||= connected;
      this.away = this.wasConnected && !connected;
      document.body.classList.toggle("away", this.away);
      if (!this.away) this.pressed = false;
    },
    press(event) {
      if (window.socket?.connected || !event.target.closest?.("button, .q-btn, [role=radio], [role=combobox]")) return;
      this.wasConnected = true; // after a click, stop waiting for the first connection
      this.tick();
      event.preventDefault();
      event.stopImmediatePropagation();
      this.pressed = true;
    },
  },
  mounted() {
    document.addEventListener("click", this.press, true);
    document.body.classList.toggle("stale", this.stale);
    this.timer = setInterval(this.tick, 1000);
  },
  beforeUnmount() {
    document.removeEventListener("click", this.press, true);
    clearInterval(this.timer);
  },
};
