// The navigation. On a narrow screen it is one line that scrolls, so the current page's entry is moved to its middle.
export default {
  template: `<nav><slot /></nav>`,
  mounted() {
    this.observer = new ResizeObserver(this.reveal);
    for (const element of [this.$el, ...this.$el.children]) this.observer.observe(element);
  },
  beforeUnmount() {
    this.observer.disconnect();
  },
  methods: {
    reveal() {
      const entry = this.$el.querySelector("[aria-current]")?.getBoundingClientRect();
      const menu = this.$el.getBoundingClientRect();
      if (entry) this.$el.scrollLeft += entry.left + entry.width / 2 - (menu.left + menu.width / 2);
    },
  },
};
