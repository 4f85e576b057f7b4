/** The default theme with the system's fonts, the console's colours, and tabs for the two languages. */

import { onContentUpdated, type Theme } from "vitepress";
import DefaultTheme from "vitepress/theme-without-fonts";
import { defineComponent, h, onMounted } from "vue";
import "./style.css";
import { chooseLanguage, markButtons } from "./tabs.ts";

export default {
  extends: DefaultTheme,
  Layout: defineComponent(() => {
    onMounted(() => addEventListener("click", chooseLanguage));
    onContentUpdated(markButtons);
    return () => h(DefaultTheme.Layout);
  }),
} satisfies Theme;
